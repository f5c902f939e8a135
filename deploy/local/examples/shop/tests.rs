//! Each kind by itself, without a cluster.

use std::time::Duration;

use berth_node::entity::Outcome::{Accepted, Rejected};
use berth_node::entity::testing::{Scenario, start};
use berth_node::entity::{Call, CallResult, Message};
use serde_json::json;

use super::kinds::product::Command::{Describe, Reserve, Restock};
use super::kinds::room::Command::{Join, Open, Say};
use super::kinds::{cart::Cart, customer::Customer, delivery::Delivery, order::Order, product::Product, room::Room};
use super::kinds::{cart::Command::Set, customer::Command::Verify, order, order::Command::Checkout};
use super::settings::Settings;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A customer who has asked for a code, and that code.
fn registered() -> (Scenario<Customer>, String) {
    let ann = Scenario::new(Customer).id("ann").as_user("ann").when("register", json!({ "email": "Ann@example.com" }));
    let code = json!(ann.state())["code"].as_str().unwrap().to_owned();
    (ann, code)
}

#[test]
fn only_verified_addresses_are_claimed() {
    let (ann, code) = registered();
    ann.then_claimed(json!([]))
        .then_sees(json!({ "status": "pending", "email": null }))
        .then_sees_events(["berth-hidden"])
        .when_command(Verify { code: "guess".into() })
        .then_rejected("wrong-code")
        .when_command(Verify { code: code.clone() })
        .then_claimed(json!(["ann@example.com"]))
        .when_answered("claimed", Accepted(json!(null)))
        .then_sees(json!({ "status": "active", "email": "ann@example.com" }))
        .when_command(Verify { code })
        .then_rejected("wrong-code");
}

#[test]
fn codes_are_rationed_and_expire() {
    let (ann, code) = registered();
    ann.when("register", json!({ "email": "ann@example.org" }))
        .then_rejected("too-soon")
        .when_time_passes(60 * MINUTE)
        .when_command(Verify { code })
        .then_rejected("wrong-code")
        .when("register", json!({ "email": "ann@example.org\nbcc: eve@example.com" }))
        .then_invalid("/email");
}

#[test]
fn only_staff_change_products() {
    Scenario::new(Product)
        .as_user("ann")
        .when_command(Restock { quantity: 2 })
        .then_forbidden()
        .claim("roles", ["staff"])
        .when_command(Restock { quantity: 2 })
        .then_rejected("no-name")
        .when_command(Describe { name: "Sencha".into(), cents: 450, tags: vec!["tea".into()] })
        .when_command(Restock { quantity: 3 })
        .when_command_from("order/a", Reserve { quantity: 2 })
        .then_reply(900)
        .when_command_from("order/b", Reserve { quantity: 2 })
        .then_rejected("out-of-stock");
}

#[test]
fn carts_expire_after_their_last_change() {
    let set = |quantity| Set { product: "sencha".into(), quantity };
    Scenario::new(Cart(Settings::default()))
        .when_command(set(1))
        .when_time_passes(DAY / 2)
        .when_command(set(2))
        .then_timer_at(start() + DAY / 2 + DAY)
        .when_time_passes(DAY)
        .then_deleted();
}

#[test]
fn carts_refuse_what_orders_cannot_handle() {
    let set = |product: &str| Set { product: product.into(), quantity: 1 };
    let cart = Scenario::new(Cart(Settings::default())).when_command(set("")).then_rejected("bad-product");
    let full = (0..20).fold(cart, |cart, number| cart.when_command(set(&number.to_string())));
    full.when_command(set("7")).when_command(set("20")).then_rejected("full");
}

#[test]
fn staff_read_a_room_after_joining() {
    Scenario::new(Room(Settings::default()))
        .as_user("ann")
        .when_command(Open)
        .when_command(Say { text: "Where is my tea?".into() })
        .as_user("sam")
        .when_command(Join)
        .then_forbidden()
        .claim("roles", ["staff"])
        .then_sees_nothing()
        .when_command(Join)
        .then_sees_events(["joined", "said", "joined"]);
}

#[test]
fn a_room_needs_a_plain_id_and_a_customer() {
    let room = || Scenario::new(Room(Settings::default())).as_user("sam").claim("roles", ["staff"]);
    room().when_command(Join).then_rejected("no-room");
    room().id("see www.example.com").when_command(Open).then_rejected("bad-room");
}

#[test]
fn times_that_calls_cannot_have_are_refused() {
    let read = |seconds| serde_json::from_value::<Settings>(json!({ "payment_seconds": seconds }));
    assert!(read(0).is_err() && read(1).is_ok() && read(82_800).is_ok() && read(82_801).is_err());
}

fn restock(product: &str, quantity: u32) -> Message {
    Message::to::<Product>(product, Restock { quantity })
}

#[test]
fn a_delivery_arrives_every_day() {
    Scenario::new(Delivery(Settings { delivery: [("sencha".to_owned(), 5)].into(), ..Settings::default() }))
        .id("daily")
        .when_started("daily")
        .then_messages([])
        .when_time_passes(2 * DAY)
        .then_messages([restock("sencha", 5), restock("sencha", 5)]);
}

fn order() -> Scenario<Order> {
    Scenario::new(Order(Settings::default())).id("17").receivers(Settings::default().kinds().unwrap()).as_user("ann")
}

fn checkout(card: &str) -> order::Command {
    Checkout { card: card.into(), customer: None }
}

/// An order that has reserved a cup, and waits for the tea.
fn reserving() -> Scenario<Order> {
    order()
        .when_command(checkout("visa"))
        .when_answered("confirmed", Accepted(json!(null)))
        .when_answered("listed", Accepted(json!({ "cup": 1, "sencha": 2 })))
        .when_answered("reserved", Accepted(json!(300)))
}

fn charging() -> Scenario<Order> {
    reserving().when_answered("reserved", Accepted(json!(900)))
}

fn payment(call: Call, answer: &'static str) -> Call {
    call.within(10 * MINUTE).answer(answer, json!({}))
}

fn refund() -> Call {
    payment(Call::post("payments", "/refunds", json!({ "order": "17" })).key("refund-17"), "refunded")
}

#[track_caller]
fn assert_status(order: Scenario<Order>, expected: &str) {
    assert_eq!(order.seen_state().unwrap()["status"], expected);
}

#[test]
fn an_order_charges_the_reserved_prices() {
    let charge = Call::post("payments", "/charges", json!({ "order": "17", "cents": 1200, "card": "visa" }));
    let items = json!({ "cup": 1, "sencha": 2 });
    charging()
        .then_calls([payment(charge.key("charge-17"), "charged")])
        .when_deleted()
        .then_forbidden()
        .when_call_ends("charged", CallResult::response(200, json!({})))
        .then_sees(json!({ "status": "paid", "reason": null, "customer": "jwt:ann", "items": items, "cents": 1200 }));
}

#[test]
fn checkout_refuses_what_could_not_be_paid() {
    let on_behalf = |customer| Checkout { card: "visa".into(), customer: Some(customer) };
    order().when_command(on_behalf("jwt:bob".into())).then_rejected("bad-customer");
    for customer in ["ann".to_owned(), format!("jwt:{}", "a".repeat(2000))] {
        order().principal("key:server").when_command(on_behalf(customer)).then_rejected("bad-customer");
    }
    order().id("größe").when_command(checkout("visa")).then_rejected("bad-order");
    order().when_command(checkout(&"4".repeat(65))).then_rejected("bad-order");
    charging().principal("key:ann").when_command(checkout("visa")).then_rejected("bad-order");
}

#[test]
fn a_missing_product_releases_the_others() {
    let order = reserving().when_answered("reserved", Rejected("out-of-stock".into()));
    assert_status(order.then_calls([]).then_messages([restock("cup", 1)]), "rejected");
}

#[test]
fn a_failed_charge_releases_the_stock() {
    for result in [CallResult::response(402, json!({})), CallResult::Unsent] {
        let order = charging().when_call_ends("charged", result).then_calls([]);
        assert_status(order.then_messages([restock("cup", 1), restock("sencha", 2)]), "unpaid");
    }
}

#[test]
fn an_inquiry_finds_a_lost_charge() {
    for result in [CallResult::unknown(), CallResult::response(400, json!({}))] {
        let order = charging()
            .when_call_ends("charged", result)
            .then_calls([payment(Call::get("payments", "/charges/17"), "inquired")])
            .when_call_ends("inquired", CallResult::response(200, json!({ "status": "charged" })));
        assert_status(order, "paid");
    }
}

#[test]
fn an_order_in_doubt_is_refunded() {
    for inquiry in [CallResult::response(404, json!({})), CallResult::Unsent, CallResult::unknown()] {
        for (reply, status) in [("refunded", "refunded"), ("voided", "unpaid")] {
            let order = charging()
                .when_time_passes(10 * MINUTE)
                .when_call_ends("inquired", inquiry.clone())
                .then_messages([restock("cup", 1), restock("sencha", 2)])
                .then_calls([refund()])
                .when_call_ends("refunded", CallResult::response(200, json!({ "status": reply })));
            assert_status(order.then_messages([]), status);
        }
    }
}

#[test]
fn a_refund_outlasts_an_outage() {
    let order = charging()
        .when_time_passes(20 * MINUTE)
        .when_call_ends("refunded", CallResult::response(400, json!({})))
        .then_calls([])
        .when_time_passes(12 * MINUTE)
        .then_calls([refund(), refund()])
        .principal("key:server")
        .when_deleted()
        .then_rejected("not-deletable")
        .when_call_ends("refunded", CallResult::response(200, json!({ "status": "refunded" })));
    assert_status(order, "refunded");
}
