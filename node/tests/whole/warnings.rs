//! Nodes and the test kit warn of declarations in Rust that do less than they seem to.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::process::Command;
use std::sync::Arc;

use berth_node::disk::SimulatedDisk;
use berth_node::entity::testing::Scenario;
use berth_node::entity::{Context, Decimal, Decision, Entity, Index, Registry, Timestamp};
use berth_shared::seam::Seams;
use berth_testkit::Warnings;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::support;

const EXPECTED: [&str; 4] = [
    "command invite of kind member takes any text at '/address'",
    "archived of kind member may be left out",
    "fee of kind member is a rust_decimal",
    "standing of kind member has variants with fields",
];

struct Member;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Profile {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    archived: bool,
    /// It has the schema of `rust_decimal::Decimal`.
    #[schemars(regex(pattern = r"^-?\d+(\.\d+)?$"))]
    fee: String,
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
}

impl Entity for Member {
    const KIND: &'static str = "member";
    const INDEXES: &'static [Index] =
        &[Index::on(&["archived", "fee", "standing"]), Index::on(&["credit", "tags[]", "labels.team"])];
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

fn assert_expected(lines: &[String]) {
    assert_eq!(lines.len(), EXPECTED.len(), "{lines:#?}");
    assert!(lines.iter().zip(EXPECTED).all(|(line, part)| line.contains(part)), "{lines:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_warns_and_starts() {
    let (warnings, kinds) = (Warnings::of("app::definitions"), Registry::all_examples().add(Member).unwrap());
    let node =
        support::start_with(kinds, support::config(), Arc::new(SimulatedDisk::new()), &Seams::simulated(1)).await;
    assert_expected(&warnings.take());
    node.shutdown().await.unwrap();
}

#[test]
fn scenarios_pass_despite_warnings() {
    for address in ["ann@example.com", "nobody"] {
        let _ = Scenario::new(Member).when("invite", json!({ "address": address }));
    }
}

#[test]
fn passing_scenarios_print_each_warning_once() {
    let ran = Command::new(std::env::current_exe().unwrap()).arg("scenarios_pass_despite_warnings").output().unwrap();
    assert_expected(&String::from_utf8_lossy(&ran.stderr).lines().map(str::to_owned).collect::<Vec<_>>());
}
