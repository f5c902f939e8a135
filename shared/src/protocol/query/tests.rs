//! Tests of conditions, ranges and totals.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value as Json, json};

use super::row::{Parts, Row};
use super::*;

fn condition(field: &str, operator: Operator, value: &Json) -> Condition {
    Condition { field: field.to_owned(), operator, value: Value::from_json(value) }
}

fn row(on: &[&Json], with: &[&Json]) -> Row {
    let values: Vec<_> = on.iter().chain(with).map(|json| Value::from_json(json)).collect();
    let encoded: Vec<_> = values.iter().map(Value::as_bytes).collect();
    Row::new(&encoded[..on.len()], &encoded[on.len()..], "é", 1)
}

fn is_in_range(filter: &Filter, row: &Row) -> bool {
    filter.ranges_within(&filter.from, &filter.to).any(|(from, to)| (from..to).contains(&row.key.as_slice()))
}

/// The meaning of an operator, stated without the encoding.
fn holds(value: &Json, operator: Operator, operand: &Json) -> bool {
    let order = match (value, operand) {
        (Json::Null, Json::Null) => Some(std::cmp::Ordering::Equal),
        (Json::Bool(value), Json::Bool(operand)) => Some(value.cmp(operand)),
        (Json::Number(value), Json::Number(operand)) => value.as_f64().partial_cmp(&operand.as_f64()),
        (Json::String(value), Json::String(operand)) => Some(value.cmp(operand)),
        _ => None,
    };
    match operator {
        Operator::Eq | Operator::In => order.is_some_and(std::cmp::Ordering::is_eq),
        Operator::Ne => order.is_none_or(std::cmp::Ordering::is_ne),
        Operator::Lt => order.is_some_and(std::cmp::Ordering::is_lt),
        Operator::Le => order.is_some_and(std::cmp::Ordering::is_le),
        Operator::Gt => order.is_some_and(std::cmp::Ordering::is_gt),
        Operator::Ge => order.is_some_and(std::cmp::Ordering::is_ge),
        Operator::Prefix => value.as_str().zip(operand.as_str()).is_some_and(|(text, start)| text.starts_with(start)),
        // A row has only the start of a long text, so its search stays open.
        Operator::Has | Operator::Search => value
            .as_str()
            .zip(operand.as_str())
            .is_some_and(|(text, word)| text.len() > TEXT_BYTES_MAX || text.contains(word)),
    }
}

fn samples() -> Vec<Json> {
    let long = "a".repeat(TEXT_BYTES_MAX);
    let all = json!([null, false, true, -2, -1.5, 0, 1, 1.0, 1.5, "", "a", "a\0", "ab", "b", long, format!("{long}a")]);
    all.as_array().unwrap().clone()
}

fn sum(numbers: &[Number]) -> Sum {
    let mut sum = Sum::default();
    numbers.iter().for_each(|number| sum.add(*number));
    sum
}

#[test]
fn one_condition_after_the_fixed_fields_reads_exactly_its_rows() {
    let index = Definition::new(&["a", "b"], &[]);
    let operators = Operator::ALL.into_iter().filter(|operator| !operator.finds_words());
    for (operator, operand) in operators.flat_map(|o| samples().into_iter().map(move |s| (o, s))) {
        let conditions = [condition("a", Operator::Eq, &json!("a")), condition("b", operator, &operand)];
        let Ok(filter) = Filter::new(&index, &conditions) else { continue };
        for (a, b) in samples().iter().flat_map(|a| samples().into_iter().map(move |b| (a, b))) {
            let expected = a == "a" && (operator == Operator::Ne || holds(&b, operator, &operand));
            assert_eq!(is_in_range(&filter, &row(&[a, &b], &[])), expected, "{a} {b} {operator:?} {operand}");
        }
    }
}

#[test]
fn has_finds_all_words_in_any_case_and_form() {
    let accent_behind_cut = format!("{}zu\u{308}rich", "x".repeat(TEXT_BYTES_MAX - 2));
    let cut = format!("{}é tail", "x".repeat(TEXT_BYTES_MAX - 1));
    for (text, words, is_found) in [
        ("Login fails in Safari", "safari LOGIN", true),
        ("Login fails in Safari", " saf\tlog ", true),
        ("Login fails in Safari", "login chrome", false),
        ("Login fails", "", true),
        ("", "a", false),
        ("STRASSE", "straße", true),
        ("Grüße, ΟΔΌΣ", "GRÜSSE οδός", true),
        ("登录失败", "失败", true),
        ("Zu\u{308}rich", "ZÜRICH", true),
        ("Zürich", "zu\u{308}r", true),
        ("Zu\u{308}rich", "zu", false),
        ("Zürich", "zurich", false),
        ("\u{1109}\u{1165}\u{110b}\u{116e}\u{11af}", "서울", true),
        ("İstanbul", "istanbul", true),
        ("istanbul", "I\u{307}STANBUL", true),
        ("Ｔｏｋｙｏ ｶﾞｽ", "tokyo ガス", true),
        (&accent_behind_cut, "zü", true),
        (&accent_behind_cut, "zu", false),
        (&cut, "XX", true),
        (&cut, "TAIL xé", true),
        (&cut, "xx head", false),
    ] {
        let filter =
            Filter::new(&Definition::new(&["a"], &[]), &[condition("a", Operator::Has, &json!(words))]).unwrap();
        let row = Row::new(&[Value::text(text).as_bytes()], &[], "id", 1);
        let row = Parts::of(&row.key, &row.value, 1, 0).unwrap();
        let has_all = filter.matches(&row) && filter.open_searches(&row).all(|(_, words)| words.are_in_text(text));
        assert_eq!(has_all, is_found, "{text}: {words}");
        assert_eq!(
            condition("a", Operator::Has, &json!(words)).holds_for_json(&json!(text)),
            is_found,
            "{text}: {words}"
        );
    }
    assert!(!condition("a", Operator::Has, &json!("")).holds(&Value::null()));
    assert!(condition("a", Operator::Has, &json!(1)).check().unwrap_err().contains("needs text"));
}

#[test]
fn a_search_ignores_accents_and_apostrophes() {
    let cut = format!("{} Crème", "é".repeat(200));
    for (text, words, is_found) in [
        ("Café Olé", "ole CAFE", true),
        ("Cafe\u{301}", "café", true),
        ("Cafe", "cafe\u{301}", true),
        ("Café", "cafes", false),
        ("Joe’s Pizza", "joe's", true),
        ("Joe's Pizza", "joe’s", true),
        ("Joe's Pizza", "joes", true),
        ("Joe´s", "joe`s", true),
        ("Große STRAẞE", "grosse strasse", true),
        ("SMØRREBRØD Ærø", "smorrebrod aero", true),
        ("Łódź", "lodz", true),
        ("Phở Đặc Biệt", "pho dac biet", true),
        ("Diyarbakır İskender", "diyarbakir iskender", true),
        ("Bar–Grill „Zur Post“", "bar-grill \"zur", true),
        ("Ταβέρνα", "ΤΑΒΕΡΝΑ", true),
        ("Ёлка за\u{301}мок", "елка замок", true),
        ("שָׁלוֹם", "שלום", true),
        ("مَطْعَم أحمد", "مطعم احمد", true),
        ("ｶﾞｽ", "ガス", true),
        // Here, the mark makes another letter or word.
        ("мой", "мои", false),
        ("ガス", "カス", false),
        ("कुल", "कल", false),
        ("ข้าว", "ขาว", false),
        ("한", "하", false),
        (&cut, "eee creme", true),
        (&cut, "eee brulee", false),
    ] {
        let search = condition("a", Operator::Search, &json!(words));
        let filter = Filter::new(&Definition::new(&["a"], &[]), std::slice::from_ref(&search)).unwrap();
        let row = Row::new(&[Value::text(text).as_bytes()], &[], "id", 1);
        let row = Parts::of(&row.key, &row.value, 1, 0).unwrap();
        let has_all = filter.matches(&row) && filter.open_searches(&row).all(|(_, words)| words.are_in_text(text));
        assert_eq!([has_all, search.holds_for_json(&json!(text))], [is_found; 2], "{text}: {words}");
    }
}

#[test]
fn each_condition_on_a_list_finds_its_own_element() {
    use Operator::{Eq, Gt, Has, In, Ne};
    let index = Definition::new(&["a"], &["b[]", "c"]);
    let matches = |elements: &[&str], conditions: &[(Operator, &str)]| {
        let elements: Vec<_> = elements.iter().map(|text| Value::text(text)).collect();
        let list = Value::list(&elements.iter().map(Value::as_bytes).collect::<Vec<_>>());
        let row = Row::new(&[Value::null().as_bytes()], &[list.as_bytes(), Value::integer(7).as_bytes()], "id", 1);
        let mut conditions: Vec<_> = conditions.iter().map(|(is, text)| condition("b[]", *is, &json!(text))).collect();
        conditions.push(condition("c", Eq, &json!(7)));
        Filter::new(&index, &conditions).unwrap().matches(&Parts::of(&row.key, &row.value, 1, 2).unwrap())
    };
    let both = ["bug", "ui"];
    assert!(matches(&both, &[(Eq, "ui"), (Eq, "bug"), (Ne, "idea"), (Gt, "c"), (Has, "BU")]));
    assert!(matches(&both, &[(In, "idea"), (In, "ui")]) && matches(&[], &[(Ne, "bug")]));
    for conditions in [&[(Eq, "ui"), (Eq, "idea")][..], &[(Ne, "ui")], &[(In, "idea")], &[(Has, "bug ui")]] {
        assert!(!matches(&both, conditions), "{conditions:?}");
    }
    assert!(!matches(&[], &[(Has, "")]));
}

#[test]
fn stored_lists_stay_the_same() {
    let sample = b"\x08\x01\x05\x07cd\x00\x00";
    let list = Value::list(&[Value::null().as_bytes(), Value::integer(0).as_bytes(), Value::text("ab").as_bytes()]);
    assert_eq!((list.as_bytes(), list.to_json()), (&sample[..], json!([null, 0, "ab"])));
    assert_eq!(Value::from_bytes(sample), Some(list));
    for damaged in [&b"\x08"[..], b"\x08\x01", b"\x08\x08\x00\x00", b"\x08\x09\x00"] {
        assert_eq!(Value::from_bytes(damaged), None, "{damaged:?}");
    }
}

#[test]
fn sent_includes_stay_the_same() {
    use crate::protocol::peer::encode;
    let index = Definition::default();
    let conditions = vec![condition("t", Operator::Has, &json!(""))];
    let (kind, prefix, traceparent) = ("k".to_owned(), String::new(), String::new());
    let selection = Selection { parts: Vec::new(), kind, index, conditions, prefix, traceparent };
    let reference = Reference { field: "f".into(), kind: "m".into(), wants_whole: false, wants_shown: true };
    let includes = Includes { references: vec![reference], principal: "p".into(), claims: String::new() };
    assert_eq!(
        encode(&Request::PageWith { selection, paging: Paging::default(), includes }).unwrap(),
        &b"\x03\x00\x01k\x00\x00\x01\x01t\x08\x02\x07\x00\x00\x00\x00\x00\x00\x00\x01\x01f\x01m\x00\x01\x01p\x00"[..]
    );
    let included = Included { kind: "m".into(), id: "i".into(), version: 2, whole: None, shown: Some("{}".into()) };
    assert_eq!(
        encode(&Answer::PageWith(1, Page::default(), vec![included])).unwrap(),
        &b"\x05\x01\x00\x00\x00\x00\x00\x00\x00\x01\x01m\x01i\x02\x00\x01\x02{}"[..]
    );
}

#[test]
fn fixed_ids_name_the_nearest_common_ancestor() {
    let long = format!("acme/{}", "7".repeat(300));
    let of = |kind, conditions: &[(&str, Operator, &str)]| {
        let conditions: Vec<_> =
            conditions.iter().map(|(field, is, text)| condition(field, *is, &json!(text))).collect();
        ancestor_of(kind, &conditions).map_or_default(|key| key.to_string())
    };
    let tenant = (TENANT, Operator::Eq, "acme");
    assert_eq!(of("org.issue.comment", &[tenant]), "org/acme");
    assert_eq!(of("org.issue.comment", &[(PARENT, Operator::Eq, "acme/17"), tenant]), "org.issue/acme/17");
    assert_eq!(of("org.issue.comment", &[(PARENT, Operator::Eq, &long)]), "org/acme");
    assert_eq!(of("org.issue", &[(PARENT, Operator::Eq, "acme/17")]), "org/acme");
    assert_eq!(of("org", &[tenant]), "");
    for other in [(TENANT, Operator::In, "acme"), (TENANT, Operator::Eq, ""), ("title", Operator::Eq, "acme")] {
        assert_eq!(of("org.issue", &[other]), "", "{other:?}");
    }
    assert_eq!(ancestor_of_prefix("org.issue", "acme"), None, "acme2/1 has that prefix too");
}

#[test]
fn no_range_includes_unreadable_entities() {
    let filter = Filter::new(&Definition::new(&["a"], &[]), &[]).unwrap();
    assert!(!is_in_range(&filter, &Row::unreadable("\u{10ffff}", 1)));
    assert!(samples().iter().all(|sample| is_in_range(&filter, &row(&[sample], &[]))));
}

#[test]
fn conditions_that_an_index_cannot_decide_are_refused() {
    let refusal = |conditions: &[Condition]| Filter::new(&Definition::new(&["a"], &[]), conditions).unwrap_err();
    let long = json!("x".repeat(TEXT_BYTES_MAX + 1));
    assert!(refusal(&[condition("a", Operator::Lt, &long)]).contains("longer than 256 bytes"));
    assert!(refusal(&[condition("a", Operator::Prefix, &long)]).contains("longer than 256 bytes"));
    assert!(refusal(&[condition("a", Operator::Prefix, &json!(1))]).contains("needs text"));
    assert!(refusal(&[condition("b", Operator::Eq, &json!(1))]).contains("no field \"b\""));
    assert!(refusal(&vec![condition("a", Operator::Eq, &json!(1)); CONDITIONS_MAX + 1]).contains("at most 32"));
}

#[test]
fn in_skips_the_rows_between_its_values() {
    let list = |field, values: &[u8]| {
        values.iter().map(|value| condition(field, Operator::In, &json!(value))).collect::<Vec<_>>()
    };
    let index = Definition::new(&["a", "b", "c"], &[]);
    let conditions =
        [list("a", &[3, 1, 3]), list("b", &[0, 2]), vec![condition("c", Operator::Gt, &json!(1))]].concat();
    let filter = Filter::new(&index, &conditions).unwrap();
    for (a, b, c) in (0..64).map(|number| (number / 16, number / 4 % 4, number % 4)) {
        let row = row(&[&json!(a), &json!(b), &json!(c)], &[]);
        assert_eq!(is_in_range(&filter, &row), a % 2 == 1 && b % 2 == 0 && c > 1, "{a} {b} {c}");
    }
    let all: Vec<u8> = (0..=16).collect();
    let widest = Filter::new(&index, &["a", "b", "c"].map(|field| list(field, &all[1..])).concat()).unwrap();
    assert_eq!(widest.ranges_within(&widest.from, &widest.to).count(), 16);
    assert!(Filter::new(&index, &list("a", &all)).unwrap_err().contains("at most 16 values"));
}

/// Stored sample.
#[test]
fn in_is_sent_as_these_bytes() {
    let bytes = crate::protocol::peer::encode(&condition("a", Operator::In, &json!(true))).unwrap();
    assert_eq!(bytes[..], [1, b'a', 7, 1, 3]);
}

#[test]
fn sums_are_exact() {
    use Number::{Float, Integer};
    let most = Integer(u64::MAX.into());
    assert_eq!(sum(&[]).number(), Some(Integer(0)));
    assert_eq!(sum(&[most, most, Integer(-1)]).number(), Some(Integer(2 * i128::from(u64::MAX) - 1)));
    assert_eq!(sum(&[Float(0.1); 10]).number(), Some(Float(1.0)));
    assert_eq!(sum(&[Float(1e100), Float(0.5), Integer(-3), Float(-1e100)]).number(), Some(Float(-2.5)));
    // Without the smallest number, this would be a tie that rounds down.
    let above_tie = [Integer(1), Float(f64::EPSILON / 2.0), Float(1e-200)];
    assert_eq!(sum(&above_tie).number(), Some(Float(1.0 + f64::EPSILON)));
    assert_eq!(sum(&[Float(f64::MAX), Float(f64::MAX), Float(0.5)]).number(), None);
}

#[test]
fn merged_extremes_ignore_nulls() {
    let group = |value: Value| Group { count: 1, min: vec![value.clone()], max: vec![value], ..Group::default() };
    let mut merged = group(Value::null());
    for value in [Value::integer(3), Value::null(), Value::integer(-1), Value::text("a"), Value::null()] {
        merged.merge(group(value));
    }
    assert_eq!((merged.count, merged.min, merged.max), (6, vec![Value::integer(-1)], vec![Value::text("a")]));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_filter_matches_what_its_conditions_mean_within_its_range(
        conditions in prop::collection::vec(
            (0_usize..3, prop::sample::select(Operator::ALL.to_vec()), prop::sample::select(samples())),
            0..4,
        ),
        rows in prop::collection::vec(prop::array::uniform3(prop::sample::select(samples())), 32),
    ) {
        let index = Definition::new(&["0", "1"], &["2"]);
        let stated = |(field, operator, operand): &(usize, Operator, Json)| condition(&field.to_string(), *operator, operand);
        let conditions: Vec<_> = conditions.into_iter().filter(|c| stated(c).check().is_ok()).collect();
        let filter = Filter::new(&index, &conditions.iter().map(stated).collect::<Vec<_>>()).unwrap();
        for values in rows {
            let row = row(&[&values[0], &values[1]], &[&values[2]]);
            let is_listed = |of: usize| conditions.iter().any(|(field, operator, operand)| {
                (*field, *operator) == (of, Operator::In) && holds(&values[of], Operator::Eq, operand)
            });
            let expected = conditions.iter().all(|(field, operator, operand)| match operator {
                Operator::In => is_listed(*field),
                _ => holds(&values[*field], *operator, operand),
            });
            prop_assert_eq!(filter.matches(&Parts::of(&row.key, &row.value, 2, 1).unwrap()), expected);
            prop_assert!(!expected || is_in_range(&filter, &row));
        }
    }

    /// The numbers are multiples of 2^-60, so their exact sum fits into an integer.
    #[test]
    fn a_sum_is_the_nearest_double_however_it_is_divided(
        terms in prop::collection::vec((-(1_i64 << 52)..1 << 52, 0_i32..60), 1..24),
        integer in -(1_i64 << 60)..1 << 60,
        cut in any::<prop::sample::Index>(),
    ) {
        let float = |(digits, shift): &(i64, i32)| Number::Float(*digits as f64 / (1_u64 << (60 - shift)) as f64);
        let mut numbers: Vec<_> = terms.iter().map(float).collect();
        numbers.push(Number::Integer(integer.into()));
        let exact = terms.iter().map(|(digits, shift)| i128::from(*digits) << shift).sum::<i128>() + (i128::from(integer) << 60);
        let (first, second) = numbers.split_at(cut.index(numbers.len()));
        let mut merged = sum(second);
        merged.merge(&sum(first));
        prop_assert_eq!(merged.number(), Some(Number::Float(exact as f64 / (1_u64 << 60) as f64)));
    }
}
