//! A declaration in Rust does what it seems to, or is refused.

use std::collections::BTreeMap;
use std::convert::Infallible;

use berth_node::entity::testing::Scenario;
use berth_node::entity::{Context, Decimal, Decision, Entity, Index, Registry, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

struct Member;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Profile {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    archived: bool,
    /// It has the schema of `rust_decimal::Decimal`.
    #[schemars(regex(pattern = r"^-?\d+(\.\d+)?$"))]
    fee: String,
    /// It has the schema of `chrono::NaiveDateTime`.
    #[schemars(extend("format" = "partial-date-time"))]
    joined: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    standing: Option<Standing>,
    #[serde(skip_serializing_if = "Option::is_none")]
    credit: Option<Decimal<2>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
enum Standing {
    Active,
    Banned { reason: String },
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Edit {
    Invite {
        #[schemars(email)]
        address: String,
        until: Option<Timestamp>,
        from: Option<std::net::Ipv4Addr>,
    },
    Rate {
        score: f64,
        details: Vec<serde_json::Value>,
    },
}

impl Entity for Member {
    const KIND: &'static str = "member";
    const INDEXES: &'static [Index] = &[Index::on(&["credit", "tags[]", "labels.team"])];
    type State = Profile;
    type Command = Edit;
    type Event = Edit;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &Profile, edit: &Edit, _: &Context<'_>) -> Result<Decision<Edit>, Infallible> {
        Ok(Decision::event(edit.clone()))
    }

    fn evolve(_: &mut Profile, _: &Edit) {}
}

#[test]
fn an_index_with_wrong_answers_is_refused() {
    let kinds = Registry::new().add(Member).unwrap();
    for (field, cause) in [
        ("archived", "may be left out"),
        ("fee", "is a rust_decimal"),
        ("joined", "is a local time"),
        ("standing", "has variants with fields"),
    ] {
        let Err(error) = kinds.clone().add_index("member", vec![field.to_owned()], Vec::new()) else {
            panic!("{field}")
        };
        assert!(error.to_string().contains(&format!("the field {field:?} {cause}")), "{error}");
    }
}

fn refusal(command: &str, body: &str) -> Option<String> {
    let kinds = Registry::new().add(Member).unwrap();
    kinds.get("member").unwrap().decode(command, body.as_bytes()).err().map(|error| error.to_string())
}

#[test]
fn a_format_is_checked_although_its_type_takes_any_text() {
    let valid = json!({ "address": "ann@example.com", "until": "2030-01-01T12:00:00+02:00" });
    Scenario::new(Member).when("invite", valid).then_accepted();
    assert!(refusal("invite", r#"{"address":"nobody"}"#).is_some_and(|text| text.contains("/address")));
}

#[test]
fn a_long_number_is_refused_where_it_has_no_type() {
    const LONG: &str = "1234567890123456.78";
    assert_eq!(refusal("rate", &format!(r#"{{"score":{LONG},"details":[1.5]}}"#)), None);
    let refused = refusal("rate", &format!(r#"{{"score":{LONG},"details":[{{"id":{LONG}}}]}}"#));
    assert!(refused.is_some_and(|text| text.contains("/details/0/id")));
}
