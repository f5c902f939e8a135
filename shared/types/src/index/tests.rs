//! Tests of the encoding of values and rows, of definitions, and of the search in schemas.

use std::cmp::Ordering;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use super::row::{Parts, Row};
use super::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Stored rows and cursors have these bytes. A change needs a new [`row::LAYOUT`].
#[test]
fn the_encoding_is_pinned() {
    for (value, expected) in [
        (json!(null), "01"),
        (json!(false), "02"),
        (json!(true), "03"),
        (json!(-1), "04fbcdff"),
        (json!(0), "05"),
        (json!(1.5), "06043280"),
        (json!(12900), "06043f9390"),
        (json!(u64::MAX), "060471fffffffffffffffffe"),
        (json!("open"), "077172677000"),
    ] {
        assert_eq!(hex(Value::from_json(&value).as_bytes()), expected, "{value}");
    }
    let long = "a".repeat(257);
    let hash = hex(&blake3::hash(long.as_bytes()).as_bytes()[..16]);
    assert_eq!(hex(Value::text(&long).as_bytes()), format!("07{}01{hash}", "63".repeat(256)));
    let row = Row::new(&[Value::boolean(true).as_bytes()], &[Value::null().as_bytes()], "id", 7);
    assert_eq!((hex(&row.key), hex(&row.value)), ("036964".to_owned(), "070000000000000001".to_owned()));
    let hashed = xxh3_64(b"1:cart:2:status,@updated:totalCents");
    assert_eq!(Definition::new(&["status", "@updated"], &["totalCents"]).rows_hash("cart", 2), hashed);
}

#[test]
fn values_sort_by_type_and_then_exactly() {
    let two_53 = 1_i64 << 53;
    let ascending = json!([
        null,
        false,
        true,
        f64::MIN,
        -1e19,
        i64::MIN,
        i64::MIN + 1,
        -1,
        -0.5,
        -5e-324,
        0,
        5e-324,
        1e-310,
        f64::MIN_POSITIVE,
        0.1,
        1,
        two_53,
        two_53 + 1,
        (two_53 + 2) as f64,
        u64::MAX - 1,
        u64::MAX,
        u64::MAX as f64,
        f64::MAX,
        "",
        "\0",
        "a",
        "a\0",
        "ab",
        "é",
        "\u{10ffff}"
    ]);
    let values: Vec<_> = ascending.as_array().unwrap().iter().map(Value::from_json).collect();
    assert!(values.is_sorted_by(|one, next| one < next), "{values:?}");
    for value in values {
        assert_eq!(Value::from_json(&value.to_json()), value);
        assert_eq!(Value::from_bytes(value.as_bytes()), Some(value));
    }
}

#[test]
fn equal_numbers_are_one_value_and_other_json_is_null() {
    assert_eq!((Value::float(3.0), Value::float(-0.0)), (Value::integer(3), Value::integer(0)));
    assert_eq!(Value::integer(i128::MAX), Value::float(2_f64.powi(127)));
    assert!(
        [Value::float(f64::NAN), Value::from_json(&json!([1])), Value::from_json(&json!({}))]
            .iter()
            .all(Value::is_null)
    );
}

#[test]
fn long_text_is_cut_and_still_differs() {
    // The cut divides the last character.
    let start = format!("{}é", "a".repeat(TEXT_BYTES_MAX - 1));
    let (one, other) = (Value::text(&format!("{start}1")), Value::text(&format!("{start}2")));
    assert!(one != other && one.is_cut() && one.as_prefix().is_none());
    assert_eq!(one.to_json(), json!(format!("{}…", "a".repeat(TEXT_BYTES_MAX - 1))));
    assert_eq!(Value::from_bytes(one.as_bytes()), Some(one));
    let whole = "a".repeat(TEXT_BYTES_MAX);
    assert_eq!(Value::text(&whole).to_json(), json!(whole));
}

proptest! {
    #[test]
    fn a_number_is_valid_if_it_encodes_to_itself(
        is_negative: bool,
        exponent in prop_oneof![0_u16..60, 1070_u16..1145, 2090_u16..2105],
        groups in prop::collection::vec(prop_oneof![Just(0_u8), Just(64_u8), 0_u8..128], 1..10),
    ) {
        let mask = if is_negative { 0xFF } else { 0 };
        let fraction = groups.iter().enumerate().map(|(place, group)| group << 1 | u8::from(place + 1 < groups.len()));
        let mut bytes = vec![if is_negative { 4 } else { 6 }];
        bytes.extend(exponent.to_be_bytes().into_iter().chain(fraction).map(|byte| byte ^ mask));

        let again = Number::decode(&bytes).map(|number| Value::new(&Scalar::Number(number)));
        prop_assert_eq!(Value::from_bytes(&bytes), again.filter(|again| again.as_bytes() == bytes));
    }
}

#[test]
fn bytes_that_no_value_has_are_refused() {
    let padded = [6, 4, 0x32, 1, 0];
    let early_cut = [&[7, 0x63, 1][..], &[0; 16]].concat();
    let uncut = [&[7][..], &[0x63; TEXT_BYTES_MAX + 1], &[0]].concat();
    let half_character = [7, 0xc5, 0];
    assert_eq!([Value::from_bytes(&uncut), Value::from_bytes(&half_character)], [None, None]);
    for bytes in
        [&[][..], &[0], &[8], &[1, 1], &[6, 4], &[6, 0xff, 0xff, 0], &padded, &[7, 0x63], &[7, 0xff, 0], &early_cut]
    {
        assert_eq!(Value::from_bytes(bytes), None, "{bytes:?}");
    }
}

#[test]
fn malformed_definitions_are_refused() {
    let nine = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
    assert_eq!(Definition::new(&nine[..4], &nine[4..8]).check(), Ok(()));
    assert_eq!(Definition::new(&nine[..4], &nine[4..]).check(), Err(Error::TooManyFields(9)));
    assert_eq!(Definition::new(&[], &["a"]).check(), Err(Error::NoField));
    assert_eq!(Definition::new(&["a"], &["a"]).check(), Err(Error::Repeated("a".into())));
    assert_eq!(check_field("@created"), Err(Error::Reserved("@created".into())));
    assert_eq!(check_field(&"a".repeat(PATH_BYTES_MAX + 1)), Err(Error::TooLong));
    for field in ["", "a.", ".a", "a..b", "-a", "a:b", "a,b", "a\n"] {
        assert_eq!(check_field(field), Err(Error::Path(field.into())));
    }
}

#[test]
fn a_cycle_of_references_ends_the_search() {
    let schema = json!({ "anyOf": [{ "$ref": "#" }, { "$ref": "#" }] });
    assert!(TypedField::new(&schema, "a.b").is_ok_and(|field| field.types.text));
}

#[test]
fn a_search_finds_texts_that_look_the_same() {
    let finds = |words: &str, text: &str| {
        let condition = Condition { field: "name".to_owned(), operator: Operator::Search, value: Value::text(words) };
        condition.holds(&Value::text(text))
    };
    for (one, other) in [
        ("\u{202a}+49 30\u{202c}", "+49 30"),
        ("\u{feff}Mil\u{ad}ler\u{200b}", "Miller"),
        ("\u{2764}\u{fe0f}", "\u{2764}"),
        ("\u{628}\u{200c}\u{647}", "\u{628}\u{647}"),
        ("\u{639}\u{644}\u{6cc}", "\u{639}\u{644}\u{64a}"),
        ("\u{6a9}\u{645}", "\u{643}\u{645}"),
    ] {
        assert!(finds(one, other) && finds(other, one), "{one:?}");
    }
    assert!(!finds("Miller\u{200b}", "Muller"));
}

fn numbers() -> impl Strategy<Value = Number> {
    prop_oneof![
        any::<i64>().prop_map(|integer| Number::Integer(integer.into())),
        (any::<u64>(), 0..64_u32).prop_map(|(integer, shift)| Number::Integer((integer >> shift).into())),
        any::<i64>().prop_map(|integer| Number::Float(integer as f64)),
        (-40..40).prop_map(|quarters| Number::Float(f64::from(quarters) / 4.0)),
        any::<u64>().prop_map(f64::from_bits).prop_filter("finite", |float| float.is_finite()).prop_map(Number::Float),
        prop::num::f64::SUBNORMAL.prop_map(Number::Float),
    ]
}

/// Compares numbers exactly, without the encoding.
fn compare(one: Number, other: Number) -> Ordering {
    match (one, other) {
        (Number::Integer(one), Number::Integer(other)) => one.cmp(&other),
        (Number::Float(one), Number::Float(other)) => one.partial_cmp(&other).unwrap(),
        (Number::Float(_), Number::Integer(_)) => compare(other, one).reverse(),
        // The cast saturates far beyond any integer here.
        (Number::Integer(one), Number::Float(other)) => {
            one.cmp(&(other as i128)).then(0.0_f64.partial_cmp(&other.fract()).unwrap())
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2048, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn numbers_keep_their_order_and_value(one in numbers(), other in numbers()) {
        let encode = |number| Value::new(&Scalar::Number(number));
        let neighbour = match one {
            Number::Integer(integer) => Number::Float(integer as f64),
            Number::Float(float) => Number::Float(float.next_down().max(f64::MIN)),
        };
        for other in [other, neighbour] {
            prop_assert_eq!(encode(one).cmp(&encode(other)), compare(one, other));
        }
        prop_assert_eq!(compare(Number::decode(encode(one).as_bytes()).unwrap(), one), Ordering::Equal);
    }

    #[test]
    fn keys_sort_like_their_fields_and_divide_again(
        rows in prop::array::uniform2(("[\\x00-\\x02aé]{0,2}", -3_i32..3, "[ab]{1,2}")),
    ) {
        let key = |(text, integer, id): &(String, i32, String)| {
            let values = vec![Value::text(text), Value::integer(*integer)];
            let row = Row::new(&[values[0].as_bytes(), values[1].as_bytes()], &[values[0].as_bytes()], id, 9);
            let parts = Parts::of(&row.key, &row.value, 2, 1).unwrap();
            assert_eq!((parts.fields[2], parts.id, parts.version), (values[0].as_bytes(), id.as_bytes(), 9));
            assert_eq!(row::decode_key(&row.key, 2), Some((values, id.as_str())));
            row.key
        };
        prop_assert_eq!(key(&rows[0]).cmp(&key(&rows[1])), rows[0].cmp(&rows[1]));
    }
}
