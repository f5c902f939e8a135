//! Scripts that pass a limit fail, and later ones run as before.

use super::*;

#[test]
fn endless_loops_end() {
    for body in [
        "for (;;);",
        "for (;;) try { for (;;); } catch {}",
        "const text = JSON.stringify(Array(100_000).fill('a')); for (;;) try { JSON.parse(text); } catch {}",
        "/(a+)+b/.test('a'.repeat(100));",
    ] {
        let options = Options { time_max: Duration::from_millis(200), ..PATIENT };
        let mut session = session(
            options,
            &kind_with(&format!("(_, {{ n }}) => {{ if (n) {{ {body} }} return set(++calls); }}"), ""),
        );
        go(&mut session, json!({})).unwrap();
        let error = go(&mut session, json!({ "n": 1 })).unwrap_err();
        assert!(error.contains("a.ts:5:") && error.contains("it ran longer than 200ms"), "{body}: {error}");
        assert_eq!(go(&mut session, json!({})).unwrap()["state"]["n"], 1, "the runtime is a new one");
    }
    let host = crate::host(Options { time_max: Duration::from_millis(10), ..PATIENT });
    assert!(load(&host, modules("for (;;);")).unwrap_err().message.contains("it ran longer"));
}

#[test]
fn exhausted_memory_fails_one_command() {
    for filling in
        ["'a'.repeat(1 << 20) + all.length", "new Uint8Array(1 << 20)", "{ a: Array(200).fill(1), b: [all] }"]
    {
        let decide = format!("(_, {{ n }}) => {{ const all = []; while (n) all.push({filling}); return set(1); }}");
        let mut session = session(PATIENT, &kind_with(&decide, ""));
        let error = go(&mut session, json!({ "n": 1 })).unwrap_err();
        assert!(error.contains("a.ts:5:") && error.contains("more than 64 MiB"), "{filling}: {error}");
        assert_eq!(go(&mut session, json!({})).unwrap()["version"], 1);
    }
}

#[test]
fn leftovers_in_the_heap_fail_no_command() {
    let mut session = session(PATIENT, &kind_with("() => set(!!(calls = [calls, new Uint8Array(25 << 20)]))", ""));
    for version in 1..=5 {
        assert_eq!(go(&mut session, json!({})).unwrap()["version"], version);
    }
}

#[test]
fn a_caught_error_of_a_full_heap_blames_no_command() {
    for (mebibytes, commands, instead) in [(25, 5, "throw new Error('something else')"), (1, 80, "return reject('no')")]
    {
        let keep = format!("calls = [calls, new Uint8Array({mebibytes} << 20)]");
        let decide = format!("() => {{ try {{ {keep}; }} catch {{ {instead}; }} return set(1); }}");
        let mut session = session(PATIENT, &kind_with(&decide, ""));
        for version in 1..=commands {
            assert_eq!(go(&mut session, json!({})).unwrap()["version"], version);
        }
    }
}

#[test]
fn the_modules_have_their_own_memory() {
    let source =
        kind_with("() => set(new Uint8Array(40 << 20).length)", "") + "globalThis.table = new Uint8Array(40 << 20);";
    assert_eq!(go(&mut session(PATIENT, &source), json!({})).unwrap()["version"], 1);
    let hidden = "globalThis.all = []; try { for (;;) all.push(new Uint8Array(1 << 18)); } catch {} null.x;";
    let failure = load(&crate::host(PATIENT), modules(hidden)).unwrap_err();
    assert!(failure.message.starts_with("loading the modules needs more than 64 MiB"), "{failure}");
}

#[test]
fn development_loads_the_modules_once() {
    let source = kind_with("() => set(1)", "") + "for (let n = 0; n < 1e6; n++);";
    let host = crate::host(Options { is_development: true, workers: 1, ..PATIENT });
    let mut session = Session::new(load(&host, modules(&source)).unwrap(), "a", "x").unwrap();
    let mut cost = |commands| {
        let before = host.activity().processor_time;
        (0..commands).for_each(|_| drop(go(&mut session, json!({})).unwrap()));
        host.activity().processor_time.saturating_sub(before)
    };
    // The first two commands load three runtimes. Twenty more loads would take far longer than that.
    let (first, later) = (cost(2), cost(20));
    assert!(later < first, "{first:?} and {later:?}");
}

#[test]
fn results_have_the_limits_of_rust_kinds() {
    for (decide, more) in [
        ("() => ({ reply: 'a'.repeat(20_000) })", ""),
        ("() => ({ events: Array(1025).fill(set(1).events[0]) })", ""),
        ("() => set(1)", "evolve: { set: () => ({ n: 'a'.repeat(1 << 20) }) }"),
    ] {
        let seen = go(&mut session(PATIENT, &kind_with(decide, more)), json!({})).unwrap();
        assert_eq!((&seen["refusals"][0]["code"], &seen["version"]), (&json!("too-large"), &json!(0)), "{decide}");
    }
}
