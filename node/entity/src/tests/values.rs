//! Values that count by their meaning, and the explanations where they cannot.

use std::convert::Infallible;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::testing::parts::generate_body;
use crate::violations::BodySchema;
use crate::{Context, Decimal, Decision, Entity, Registry};

struct Till;

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Payment {
    Pay {
        #[schemars(extend("x-berth-minimum" = "0.01", "x-berth-maximum" = "9.5"))]
        amount: Option<Decimal<2>>,
    },
}

impl Entity for Till {
    const KIND: &'static str = "till";
    type State = ();
    type Command = Payment;
    type Event = Payment;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, (): &(), payment: &Payment, _: &Context<'_>) -> Result<Decision<Payment>, Infallible> {
        Ok(Decision::event(payment.clone()))
    }

    fn evolve((): &mut (), _: &Payment) {}
}

#[test]
fn bounds_judge_decimals_by_value() {
    let kinds = Registry::new().add(Till).unwrap();
    let kind = kinds.get("till").unwrap();
    let takes = |body: Value| kind.decode("pay", body.to_string().as_bytes()).is_ok();

    assert_eq!(["0.01", "9.5000", "2"].map(|amount| takes(json!({ "amount": amount }))), [true; 3]);
    assert_eq!(["0", "9.510", "10", "1.001"].map(|amount| takes(json!({ "amount": amount }))), [false; 4]);

    let described: Value = serde_json::from_slice(kind.description()).unwrap();
    assert!((0..100).all(|seed| takes(generate_body(&described["commands"]["pay"], seed))));
}

#[test]
fn only_decimals_lose_their_zeros() {
    let (money, text) = (json!({ "type": "string", "x-berth-decimal": 2 }), json!({ "type": "string" }));
    let tagged = |tag: &str, value: &Value| json!({ "properties": { "is": { "const": tag }, "it": value } });
    let schema = json!({ "properties": {
        "z": { "anyOf": [money, { "const": "none" }] },
        "either": { "anyOf": [money, text] },
        "list": { "items": { "oneOf": [tagged("text", &text), tagged("money", &money)] } },
        "next": { "$ref": "#" },
    }});
    let schema = BodySchema::with_formats(&schema).unwrap();

    let spelled = r#" {"z": "$", "either":"1.500", "n":1.500, "next":{"z":"1.500","\u007a":"$"},
        "list":[{"it":"1.500","is":"text"}, {"it":"$","is":"money"}, {"it":"1.5010","is":"money"}]}"#;
    let cut = spelled.replace('$', "1.50");
    assert_eq!(schema.without_surplus_zeros(&cut), None);
    assert_eq!(schema.without_surplus_zeros(&spelled.replace('$', "1.500")), Some(cut));
}

#[test]
fn a_refused_pattern_names_its_cause() {
    for (schema, cause) in [
        (json!({ "pattern": "^(?=.*[A-Z]).{8,}$" }), "uses look-ahead"),
        (json!({ "patternProperties": { "(?<!a)b": {} } }), "look-behind"),
        (json!({ "pattern": r"(a)\1" }), "uses a backreference"),
        (json!({ "pattern": r"\(?=\\1[" }), "is not a \"regex\""),
    ] {
        let error = BodySchema::with_formats(&schema).err().unwrap();
        assert!(error.contains(cause), "{error}");
    }
}
