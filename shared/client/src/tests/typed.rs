//! Requests and results with the types of kinds.

use berth_node_entity::AsReplicated;
use berth_node_entity::kinds::counter::{Command, Counter, Event, State};
use berth_node_entity::kinds::{Cart, CrdtCounter, crdt_counter};
use serde_json::json;

use super::{Scripted, answer, done};
use crate::FeedEvent;
use crate::Operator::Gt;

const ADDED: &str = r#"{"id":"x","version":3,"reply":2,"state":{"value":2}}"#;

#[tokio::test(start_paused = true)]
async fn typed_commands_are_ordinary_requests() {
    let script = Scripted::new(|_, _| answer(200, &[], ADDED));
    let client = script.client();

    let outcome = client.of::<Counter>("x").send(Command::Add { by: 2 }).idempotency_key("k").await.unwrap();
    assert_eq!((outcome.version, outcome.reply().unwrap(), outcome.state().unwrap()), (3, 2, State { value: 2 }));
    assert_eq!(script.target(1), "POST http://a:1/v1/entities/counter/x/add");
    assert_eq!((script.body(1), script.header(1, "idempotency-key")), (json!({ "by": 2 }), "k".to_owned()));

    assert_eq!(client.create_of::<Counter>(Command::Reset).await.unwrap().id, "x");
    assert_eq!(script.target(2), "POST http://a:1/v1/entities/counter?command=reset");

    assert_eq!(client.of::<Counter>("x").get().await.unwrap().state().unwrap().value, 2);

    let replicated = client.of::<AsReplicated<CrdtCounter>>("x").send(crdt_counter::Command::Add { by: 2 });
    assert_eq!(replicated.await.unwrap().state().unwrap(), crdt_counter::View { value: 2 });
}

#[tokio::test(start_paused = true)]
async fn a_reply_of_another_type_is_no_failed_command() {
    let outcome = Scripted::new(|_, _| done()).client().of::<Counter>("x").send(Command::Reset).await.unwrap();
    assert!(outcome.reply().is_err() && outcome.state().is_ok());
}

#[tokio::test(start_paused = true)]
async fn typed_queries_have_states() {
    let script = Scripted::new(|_, _| answer(200, &[], r#"{"entities":[{"id":"x","version":1,"state":{"value":2}}]}"#));
    let page = script.client().query_of::<Counter>().filter("value", Gt, 1).await.unwrap();
    assert_eq!(page.states().unwrap(), [("x", State { value: 2 })]);
    assert!(script.target(1).contains("/entities/counter?include=state"), "{}", script.target(1));
}

#[test]
fn events_are_read_as_their_kind() {
    let event = |event_type: &str, data| -> FeedEvent {
        let json = json!({ "kind": "counter", "id": "x", "version": 1, "time": "", "type": event_type, "data": data });
        serde_json::from_value(json).unwrap()
    };
    assert_eq!(event("added", json!({ "by": 2 })).of::<Counter>().unwrap(), Some(Event::Added { by: 2 }));
    assert_eq!(event("reset", json!({})).of::<Counter>().unwrap(), Some(Event::Reset));
    assert_eq!(event("reset", json!({})).of::<Cart>().unwrap(), None);
    assert_eq!(event("berth-deleted", json!({})).of::<Counter>().unwrap(), None);
    assert!(event("halved", json!({})).of::<Counter>().unwrap_err().to_string().contains("'halved'"));
}
