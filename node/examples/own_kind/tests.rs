//! Tests of the kind. They need no cluster, and use only the public interface.

use std::time::Duration;

use berth_node::entity::Timestamp;
use berth_node::entity::testing::{Scenario, start};
use serde_json::json;

use crate::seat::{Command, Event, Reply, Seat, State};

const MINUTE: Duration = Duration::from_secs(60);

fn minute(number: u32) -> Timestamp {
    start() + number * MINUTE
}

fn hold(guest: &str) -> Command {
    Command::Hold { guest: guest.into() }
}

fn free_seat() -> Scenario<Seat> {
    Scenario::new(Seat { hold_minutes: 10 }).id("hamlet/12")
}

fn held_by_ann() -> Scenario<Seat> {
    free_seat().given([Event::Held { guest: "ann".into(), until: minute(10) }])
}

#[test]
fn a_seat_is_held_and_then_bought() {
    free_seat()
        .when_command(hold("ann"))
        .then_events([Event::Held { guest: "ann".into(), until: minute(10) }])
        .then_reply(Reply { held_until: Some(minute(10)) })
        .when_time_passes(9 * MINUTE)
        .when_command(Command::Buy { guest: "ann".into() })
        .then_state(State { held: None, sold_to: Some("ann".into()) })
        .then_no_timer();
}

#[test]
fn a_hold_keeps_others_away_until_it_expires() {
    held_by_ann()
        .when_time_passes(9 * MINUTE)
        .when_command(hold("bob"))
        .then_rejected("held-by-another")
        .when_time_passes(MINUTE)
        .then_events([Event::Expired])
        .when_command(Command::Buy { guest: "ann".into() })
        .then_rejected("not-held")
        .when_command(hold("bob"))
        .then_timer_at(minute(20));
}

#[test]
fn a_hold_is_over_even_if_its_timer_is_late() {
    free_seat()
        .given([Event::Held { guest: "ann".into(), until: start() }])
        .when_command(Command::Buy { guest: "ann".into() })
        .then_rejected("not-held");
}

#[test]
fn a_sold_seat_stays_sold() {
    for command in [hold("ann"), Command::Buy { guest: "ann".into() }, Command::Release { guest: "ann".into() }] {
        held_by_ann().given([Event::Sold { guest: "ann".into() }]).when_command(command).then_rejected("sold");
    }
}

#[test]
fn only_the_holder_releases_a_seat() {
    held_by_ann()
        .when_command(Command::Release { guest: "bob".into() })
        .then_rejected("not-held")
        .when_command(Command::Release { guest: "ann".into() })
        .then_state(State::default())
        .when_command(Command::Release { guest: "ann".into() })
        .then_events([]);
}

#[test]
fn clients_cannot_expire_a_hold_or_send_unknown_fields() {
    held_by_ann()
        .when_command(Command::Expire)
        .then_unknown_command()
        .when("hold", json!({ "guest": "ann", "minutes": 99 }))
        .then_invalid("/minutes");
}

#[test]
fn the_kind_is_served_next_to_the_built_in_ones() {
    let kinds = crate::kinds().unwrap();
    assert!(kinds.get("seat").is_some() && kinds.get("cart").is_some());
}
