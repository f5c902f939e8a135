//! A user whose claim lists several sites can query them together, and no other one with them.

use berth_shared::auth::ApiKey;
use berth_shared::views::release_view::Proposal;
use berth_testkit::TestCluster;
use serde_json::json;

use super::{Caller, key, with_callers};

const SOURCE: &str = r#"import { allow, kind, t } from "berth";
const meter = t.object({ site: t.string(), phase: t.string() });
kind({ name: "meter", state: meter, initial: { site: "", phase: "" }, commands: { set: meter }, events: { set: meter },
    decide: { set: (_, data) => ({ events: [{ type: "set", data }] }) }, evolve: { set: (_, data) => data },
    access: [allow.read({ claim: "sites", in: "site" })], shownState: ["site", "phase"],
    indexes: [{ on: ["site"] }, { on: ["phase", "site"] }] });"#;

#[tokio::test(start_paused = true)]
async fn a_list_of_own_sites_proves_a_rule() {
    let claims = [("sites".to_owned(), json!(["north", "south"]))].into_iter().collect();
    let nodes = TestCluster::nodes(1).configure(|config| config.scripts.enabled = true);
    let cluster = with_callers(nodes, [ApiKey { claims, ..key("manager", &["use"]) }]).start().await;
    let proposal = Proposal { modules: [("meter.js".to_owned(), SOURCE.to_owned())].into(), ..Proposal::default() };
    cluster.gateways[0].deploy(proposal).await.unwrap();
    let server = Caller(&cluster, "server");
    let manager = Caller(&cluster, "manager");
    cluster.until("queries work", async || server.status("GET meter?order=phase").await == 200).await;
    for site in ["north", "other", "south"] {
        server.run(&format!("meter/{site}/set"), json!({ "site": site, "phase": "idle" })).await;
    }

    for (conditions, expected) in [
        ("site:in:[south,north]", &["north", "south"][..]),
        ("phase:eq:idle&where=site:in:[south,north]", &["north", "south"]),
        ("phase:in:[busy,idle]&where=site:eq:south", &["south"]),
    ] {
        let page = manager.get(&format!("meter?where={conditions}")).await;
        assert!(
            page["entities"]
                .as_array()
                .unwrap()
                .iter()
                .map(|row| row["id"].as_str().unwrap())
                .eq(expected.iter().copied()),
            "{page}"
        );
        let totals = manager.get(&format!("/v1/totals/meter?where={conditions}")).await;
        assert_eq!(totals["groups"][0]["count"], expected.len());
    }
    for conditions in [
        "site:in:[north,other]",
        "site:in:[north,south]&where=site:eq:other",
        "phase:in:[busy,idle]",
        "phase:in:[busy,idle]&where=site:eq:other",
    ] {
        assert_eq!(manager.status(&format!("GET meter?where={conditions}")).await, 403, "{conditions}");
    }
}
