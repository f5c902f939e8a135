//! jq programs, run in real worker processes.

use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;

use super::*;

/// The pool starts this executable with this test, and with a socket as standard input.
#[test]
#[ignore = "it is the main function of the other tests' workers"]
fn serve() {
    let input = std::fs::File::from(std::io::stdin().as_fd().try_clone_to_owned().unwrap());
    if input.metadata().unwrap().file_type().is_socket() {
        worker::serve().unwrap();
    }
}

fn joined(outputs: Outputs) -> Result<String, String> {
    Ok(outputs?.iter().map(|output| output.get()).collect::<Vec<_>>().join(" "))
}

fn run(code: &str, input: &str) -> Result<String, String> {
    joined(Jq::compile(code)?.run(serde_json::from_str(input).unwrap()).unwrap())
}

/// Programs, what jq gives for them, and what releases up to 0.1.1 gave, where `!` stands for an error.
const CORRECTED: &[(&str, &str, &str)] = &[
    (r#"["Ann", null, "Lee"] | join("-")"#, r#""Ann--Lee""#, r#""Ann-null-Lee""#),
    (r#"5000 / 1000, 1.5 * 2, "\(9 | sqrt)", ([0.5, 0.5] | add)"#, r#"5 3 "3" 1"#, r#"5.0 3.0 "3.0" 1.0"#),
    ("7200 / 60 % 60, 7 * 3 % 4, 7 * (3 % 4), 5.5 % 2", "0 1 21 1", "!"),
    (r#"try (1 / 0 | tostring) catch "zero""#, r#""zero""#, r#""Infinity""#),
    ("[(1, 2) + (10, 20)]", "[11,12,21,22]", "[11,21,12,22]"),
    (r#""Müller, J." | gsub("\\W"; ""), gsub("[^[:alpha:]]"; "")"#, r#""MüllerJ" "MüllerJ""#, r#""MllerJ" "MllerJ""#),
    (r#""É" | test("é"; "i")"#, "true", "false"),
    (
        r#""ab" | capture("(?<x>c)?(?<y>b)"), [scan("(c)?(b)")]"#,
        r#"{"x":null,"y":"b"} [[null,"b"]]"#,
        r#"{"y":"b"} [["b"]]"#,
    ),
    (r#""äb" | match("(?<=ä)b") | .offset"#, "1", "!"),
    (".a.b = 1 | .c[1] += 2 | .d.e //= 3", r#"{"a":{"b":1},"c":[null,2],"d":{"e":3}}"#, "!"),
    ("{a: 1, b: 2, c: 3} | del(.a, .x.y)", r#"{"b":2,"c":3}"#, "!"),
    ("{a: 1, b: 2, c: 3} | del(.a)", r#"{"b":2,"c":3}"#, r#"{"c":3,"b":2}"#),
    ("[0, 1, 2, 3, 4] | del(.[0, 1]), del(.[-1, -2])", "[2,3,4] [0,1,2]", "[1,3,4] [0,1,3]"),
    ("[0, 1, 2, 3, 4] | del(.[0], .[2:4]), .[length / 2], .[:length / 2]", "[1,4] 2 [0,1,2]", "!"),
    ("[1, 2] | .[] |= (., 0)", "[1,2]", "[1,0,2,0]"),
    ("[nth(1, 2; 7, 8, 9)]", "[8,9]", "[8]"),
    (".name[:2]", "null", "!"),
    ("[reduce (1, 2) as $x (0; select($x > 1) | . + $x)]", "[2]", "[]"),
    (r#"[{name: "a", value: 1}] | from_entries | tojson"#, r#""{\"a\":1}""#, r#""{null:1}""#),
    (r#"".5", "01.50" | tonumber"#, "0.5 1.5", "!"),
    ("1.5 | todate", r#""1970-01-01T00:00:01Z""#, r#""1970-01-01T00:00:01.5Z""#),
    (r#"[1, "a\"\t", null] | @csv, @tsv"#, r#""1,\"a\"\"\t\"," "1\ta\"\\t\t""#, "!"),
    (r#"("YQ" | @base64d), (2 | IN(1, 2)), ([{id: 1}] | INDEX(.id))"#, r#""a" true {"1":{"id":1}}"#, "!"),
];

#[test]
fn results_are_those_of_jq() {
    for (code, expected, _) in CORRECTED {
        assert_eq!(run(code, "null").as_deref(), Ok(*expected), "{code}");
    }
}

#[test]
fn numbers_follow_their_decimal_mark() {
    let read = |text: &str, mark: &str| run(&format!("tonumber({mark:?})"), &serde_json::to_string(text).unwrap());
    for (text, mark, expected) in [
        ("1.234,50", ",", "1234.50"),
        (" −1\u{a0}234\u{a0}567 ", ",", "-1234567"),
        ("12.345.678.901.234.567.890", ",", "12345678901234567890"),
        (",5", ",", "0.5"),
        ("1,5E+3", ",", "1.5E+3"),
        ("1'234.5", ".", "1234.5"),
        ("12,34,567", ".", "1234567"),
    ] {
        assert_eq!(read(text, mark).as_deref(), Ok(expected), "{text}");
    }
    for text in ["1.5", "0.125", "1234.567", "1,234.5", "1,2,3", "1.234.5", "12 €", "-", ""] {
        assert!(read(text, ",").is_err_and(|cause| cause.contains("decimal mark")), "{text}");
    }
}

#[test]
fn local_times_need_one_meaning() {
    let read = |text: &str, arguments: &str| run(&format!("fromdate({arguments}) | todate"), &format!("{text:?}"));
    let berlin = r#""%d.%m.%Y %H:%M"; "Europe/Berlin""#;
    for (text, arguments, expected) in [
        ("31.12.2026 23:59", berlin, "2026-12-31T22:59:00Z"),
        ("1.7.2026 0:30", berlin, "2026-06-30T22:30:00Z"),
        ("25.10.2026 02:30", &format!(r#"{berlin}; "earlier""#), "2026-10-25T00:30:00Z"),
        ("25.10.2026 02:30", &format!(r#"{berlin}; "later""#), "2026-10-25T01:30:00Z"),
        ("7/4/26", r#""%m/%d/%y"; "America/New_York""#, "2026-07-04T04:00:00Z"),
        ("2026-07-04 12:00 +0900", r#""%F %R %z"; "UTC""#, "2026-07-04T03:00:00Z"),
    ] {
        assert_eq!(read(text, arguments), Ok(format!("{expected:?}")), "{text}");
    }
    for (text, arguments, cause) in [
        ("25.10.2026 02:30", berlin, "occurs twice"),
        ("29.03.2026 02:30", berlin, "is skipped"),
        ("31.12.26 23:59", berlin, "too few digits"),
        ("12/31/2026 23:59", berlin, "does not fit"),
        ("2026-12-31", r#""%F"; "Berlin""#, "no time zone"),
    ] {
        assert!(read(text, arguments).is_err_and(|error| error.contains(cause)), "{text}");
    }
}

#[test]
fn the_earlier_dialect_never_changes() {
    for (code, _, expected) in CORRECTED {
        let outputs = Jq::in_dialect(code, Dialect::Jaq).and_then(|jq| joined(jq.run(RawValue::NULL).unwrap()));
        assert_eq!(outputs.as_deref().unwrap_or("!"), *expected, "{code}");
    }
}

#[test]
fn numbers_keep_every_digit() {
    let input = r#"{"a":9007199254740993,"b":123456789012345678901234567890,"c":0.10}"#;
    assert_eq!(run(".", input).unwrap(), input);
    let expected = "9007199254740995 1234567890123456789012345678900 9007199254740993";
    assert_eq!(run(".a + 2, .b * 10, .a * 2 / 2", input).unwrap(), expected);
}

#[test]
fn malformed_numbers_are_errors() {
    for text in [r#""""#, r#""1 234""#, r#""12#4""#, r#""1,5""#, r#""inf""#, "null"] {
        assert!(run("tonumber", text).is_err(), "{text}");
    }
    assert_eq!(run(".[] | tonumber", r#"["12", "007", "1.50"]"#).unwrap(), "12 7 1.50");
    assert_eq!(run("fromjson", r##""[\"#\"]""##).unwrap(), r##"["#"]"##);
}

#[test]
fn runaway_programs_fail_their_record() {
    for (code, cause) in [
        ("repeat(1)", "more than 1000 outputs"),
        ("try ([range(1e12)] | length) catch 0", "does not end"),
        (r#"reduce range(40) as $i ("x" * 100000; [., .])"#, "more than 4 MiB"),
        (r#"{total: ("12" * 999999999999)}"#, "tonumber"),
        (r#"{a: 999999999999} | .a *= "12""#, "tonumber"),
        ("nan", "not JSON"),
        ("halt", "halted"),
    ] {
        let error = run(code, "null").unwrap_err();
        assert!(error.contains(cause), "{code}: {error}");
    }
    assert_eq!(run("[range(3)], [range(5; 1; -2)]", "null").unwrap(), "[0,1,2] [5,3]");
}

#[test]
fn no_operator_grows_a_value_beyond_its_limit() {
    // A worker's time limit would depend on the machine.
    let run = |code: &str| joined(program::Program::compile(code, Dialect::Jq)?.run(RawValue::NULL));
    // The text has exactly 16 MiB, and the array 4 million items.
    let text = r#"("<" * 4194304) | . + . | . + ."#;
    let array = "null | .[3999999] = 1";
    let growing_texts = [
        r#". + "x""#,
        r#". += "x""#,
        r#"{a: .} | .a |= . + "x""#,
        r#".[0:0] = "x""#,
        r#""\(.)x""#,
        r#"[., "x"] | add"#,
        r#"[., "x"] | join("")"#,
        r#"sub("^"; "x")"#,
        "[.] | @csv",
        "@sh",
        r#"try (. + "x") catch "caught""#,
    ];
    let growing_arrays = [". + [1]", ". += [1]", ".[4000000] = 1", "setpath([4000000]; 1)", ".[0:0] = [1]", "[.[], 1]"];
    for (start, size, codes, cause) in [
        (text, "16777216", &growing_texts[..], "jq: a text grows beyond 16 MiB"),
        (array, "4000000", &growing_arrays[..], "jq: an array grows beyond 4 million items"),
    ] {
        let measure = "if isarray then length else utf8bytelength end";
        assert_eq!(run(&format!("{start} | {measure}")).as_deref(), Ok(size));
        for code in codes {
            assert_eq!(run(&format!("{start} | {code} | 0")), Err(cause.to_owned()), "{code}");
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_limit_fails_only_its_record() {
    // The comparison visits 2^60 values within one step.
    let code = r#"if . == "stack" then "[" * 4000000 | fromjson
        elif . == "memory" then [range(200) | "x" * 4000000]
        elif . == "time" then reduce range(60) as $i (1; [., .]) | . < . end"#;
    let inputs =
        ["1", r#""stack""#, r#""memory""#, "2", r#""time""#, "3"].map(|json| serde_json::from_str(json).unwrap());
    let jq = Jq::compile(code).unwrap();
    let mut runs = jq.run_each(&inputs);
    for expected in ["1", "nested too deeply", "384 MiB of memory", "2", "processor time", "3"] {
        match joined(runs.next().unwrap()) {
            Ok(output) => assert_eq!(output, expected),
            Err(cause) => assert!(expected.len() > 1 && cause.contains(expected), "{expected}: {cause}"),
        }
    }
}

#[test]
fn a_large_record_gets_a_worker_of_its_own() {
    assert_eq!(run(r#"[range(40) | "x" * 4000000] | length"#, "null").unwrap(), "40");
}

#[test]
fn deep_programs_and_records_are_refused() {
    let deep = "[".repeat(1_000_000) + &"]".repeat(1_000_000);
    assert!(run(".", &deep).unwrap_err().contains("nested too deeply"));
    assert!(run(&deep, "1").unwrap_err().contains("nested too deeply"));
}

#[test]
fn substitution_handles_long_prose() {
    let text = format!("{:?}", "one two three four five ".repeat(4200));
    assert_eq!(run(r#"gsub("\\s+"; "_")"#, &text).unwrap(), text.replace(' ', "_"));
}

#[test]
fn large_results_come_in_parts() {
    let (jq, numbers) = (Jq::compile(r#"., "x" * 1000000"#).unwrap(), (0..12).map(|number| number.to_string()));
    let numbers: Vec<String> = numbers.collect();
    let inputs: Vec<&RawValue> = numbers.iter().map(|number| serde_json::from_str(number).unwrap()).collect();
    let mut runs = jq.run_each(&inputs);
    for (skipped, expected) in [(0, "0"), (1, "2"), (5, "8"), (2, "11")] {
        runs.skip(skipped);
        assert_eq!(runs.next().unwrap().unwrap()[0].get(), expected);
        assert!(runs.ready.len() < 5);
    }
}

#[test]
fn products_keep_their_meaning() {
    assert_eq!(run(r#"1 + 2 * 3, "ab" * 2, {a: 1} * {b: 2}"#, "null").unwrap(), r#"7 "abab" {"a":1,"b":2}"#);
    assert_eq!(run(".[] *= .[0]", "[2,3]").unwrap(), "[4,6]");
}

#[test]
fn an_assignment_is_no_condition() {
    for code in [r#"select(.type = "paid") | .id"#, "{a: map(select(.b and (.c = 1)))}", "if .a = 1 then 2 end"] {
        assert!(run(code, "{}").unwrap_err().contains("`==`"), "{code}");
    }
    assert_eq!(run("select(.a = 1 | .a == 1) | if true then .b = 2 end", "{}").unwrap(), r#"{"b":2}"#);
}

#[test]
fn programs_reach_neither_environment_nor_files() {
    for code in ["env", "$ENV", "input", r#"include "x"; ."#, r#"import "x" as $x; $x"#] {
        assert!(Jq::compile(code).is_err(), "{code}");
    }
}

#[test]
fn syntax_errors_name_the_place() {
    assert!(run(".a | | .b", "1").unwrap_err().contains("at character 6"));
    assert!(run("select(.a", "1").unwrap_err().contains("at the end"));
    assert_eq!(run("selct(.a)", "1").unwrap_err(), "jq has no filter `selct`");
    assert!(Jq::compile(r#"test("(a")"#).is_err_and(|cause| cause.contains("regular expression")));
}
