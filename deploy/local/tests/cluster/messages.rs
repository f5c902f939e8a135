//! Entities that act together: transfers between accounts, through REST.

use serde_json::{Value, json};

use crate::JSON;
use crate::program::Local;

/// Starts a transfer, and returns its state once it has ended.
async fn transfer(local: &Local, id: &str, from: &str, to: &str, amount_cents: u64) -> Value {
    let mut rest = local.gateway().await;
    let body = json!({ "from": from, "to": to, "amountCents": amount_cents }).to_string();
    let started = rest.post(&format!("/v1/entities/transfer/{id}/start"), &[JSON], &body).await;
    assert_eq!(started.status, 200, "{}", started.text());
    let mut version = 1;
    loop {
        let path = format!("/v1/entities/transfer/{id}/events?after={version}&wait=30");
        let events = rest.get(&path).await.json()["events"].as_array().cloned().unwrap_or_default();
        assert!(!events.is_empty(), "transfer {id} does not go on after version {version}");
        version += events.len();
        if events.iter().any(|event| event["type"] == "completed" || event["type"] == "refused") {
            return rest.get(&format!("/v1/entities/transfer/{id}")).await.json()["state"].clone();
        }
    }
}

async fn balance(local: &Local, account: &str) -> Value {
    local.gateway().await.get(&format!("/v1/entities/account/{account}")).await.json()["state"]["balanceCents"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_moves_money_or_leaves_both_accounts_as_they_were() {
    let local = Local::shared().await;
    let mut rest = local.gateway().await;
    for account in ["payer", "payee"] {
        assert_eq!(rest.post(&format!("/v1/entities/account/{account}/open"), &[JSON], "").await.status, 200);
    }
    let paid_in = rest.post("/v1/entities/account/payer/deposit", &[JSON], r#"{"amountCents":100}"#).await;
    assert_eq!(paid_in.status, 200);

    assert_eq!(transfer(local, "1", "payer", "payee", 30).await["phase"], "completed");
    assert_eq!((balance(local, "payer").await, balance(local, "payee").await), (json!(70), json!(30)));
    let refused = transfer(local, "2", "payer", "payee", 71).await;
    assert_eq!((&refused["phase"], &refused["reason"]), (&json!("refused"), &json!("insufficient-funds")));
    let refused = transfer(local, "3", "payer", "nobody", 70).await;
    assert_eq!((&refused["phase"], &refused["reason"]), (&json!("refused"), &json!("not-open")));
    assert_eq!((balance(local, "payer").await, balance(local, "payee").await), (json!(70), json!(30)));

    let hidden = rest.post("/v1/entities/transfer/4/withdrawn", &[JSON], r#"{"outcome":{"accepted":null}}"#).await;
    assert_eq!(hidden.status, 404, "only accounts may answer");
}
