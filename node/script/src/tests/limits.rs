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
