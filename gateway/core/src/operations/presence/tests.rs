//! Tests of a room without its task. The owner's answers are written by hand.

use berth_shared::protocol::presence::{Listed, News, Position, Refused};
use berth_shared::seam::BootInstant;
use serde_json::{Value, json};

use super::room::PresenceRoom;
use super::*;

fn at(seconds: u64) -> BootInstant {
    BootInstant(0) + Duration::from_secs(seconds)
}

fn sender(user: &str) -> Sender {
    Sender { member: member_id(user, "k"), user: user.to_owned(), roles: 0, claims: String::new() }
}

/// A whole list of these users, and broadcasts of bob with these serials.
fn news(epoch: u64, users: &[&str], serials: &[u64]) -> News {
    let listed = |user: &&str| Listed { member: sender(user).member, user: (*user).to_owned(), value: "1".into() };
    let broadcast = |serial: &u64| {
        let (member, user, name) = (sender("bob").member, "bob".into(), "cheer".into());
        Broadcast { source: Source(9), serial: *serial, member, user, name, data: serial.to_string() }
    };
    News {
        position: Position { epoch, list: 0, broadcasts: 0, unlisted: 0 },
        is_whole: true,
        listed: users.iter().map(listed).collect(),
        gone: Vec::new(),
        broadcasts: serials.iter().map(broadcast).collect(),
    }
}

/// A room in which these users may read, and their seats.
fn room_with<const COUNT: usize>(users: [&str; COUNT]) -> (PresenceRoom, [u64; COUNT]) {
    let mut room = PresenceRoom::new(Source(1));
    let seats = users.map(|user| room.enter(sender(user).member, None));
    for seat in seats {
        room.admit(seat, true);
    }
    (room, seats)
}

/// All that a join is told: `reset`, `+USER`, `-` for a departure, and `!DATA`.
fn told(room: &mut PresenceRoom, seat: u64, now: BootInstant) -> String {
    let mut words = Vec::new();
    while let Some(told) = room.next(seat, now) {
        match told {
            Told::Others(json) => {
                let others: Value = serde_json::from_str(&json).unwrap();
                words.extend((others["reset"] == json!(true)).then(|| "reset".to_owned()));
                words.extend(
                    others["set"].as_array().unwrap().iter().map(|it| format!("+{}", it["user"].as_str().unwrap())),
                );
                words.extend(others["gone"].as_array().unwrap().iter().map(|_| "-".to_owned()));
            }
            Told::Broadcast(broadcast) => words.push(format!("!{}", broadcast.data)),
            other => panic!("{other:?}"),
        }
    }
    words.join(" ")
}

#[test]
fn only_present_readers_receive() {
    let (mut room, [ann]) = room_with(["ann"]);
    let eve = room.enter(sender("eve").member, None);
    room.mirror.apply(news(1, &["ann", "b\"ob"], &[1]), at(0));
    assert_eq!(told(&mut room, eve, at(0)), "");
    room.admit(eve, false);
    assert_eq!([told(&mut room, ann, at(0)), told(&mut room, eve, at(0))], ["reset +b\"ob !1", "reset"]);
    // Ann is slow, and is removed before she takes the news. Eve is let in after it.
    room.mirror.apply(news(1, &["cy"], &[2]), at(0));
    room.admit(ann, false);
    room.admit(eve, true);
    assert_eq!([told(&mut room, ann, at(0)), told(&mut room, eve, at(0))], ["reset", "reset +cy"]);
}

#[test]
fn a_failover_drops_nobody_and_repeats_nothing() {
    let (mut room, [ann]) = room_with(["ann"]);
    room.mirror.apply(news(1, &["bob", "cy"], &[1, 2]), at(0));
    assert!(told(&mut room, ann, at(0)).ends_with("!1 !2"));
    assert!(room.mirror.apply(news(2, &[], &[2, 3]), at(1)));
    assert!(!room.mirror.apply(news(2, &["bob"], &[]), at(2)));
    assert_eq!((told(&mut room, ann, at(2)), room.mirror.next_expiry()), ("!3".to_owned(), Some(at(4))));
    room.mirror.apply(News { is_whole: false, ..news(2, &[], &[]) }, at(4));
    assert_eq!(told(&mut room, ann, at(4)), "-");
    room.mirror.apply(news(2, &[], &[]), at(4));
    assert_eq!(told(&mut room, ann, at(4)), "-");
}

#[test]
fn slow_readers_and_senders_miss_broadcasts() {
    let (mut room, [ann, cy, bob]) = room_with(["ann", "cy", "bob"]);
    room.mirror.apply(news(1, &[], &(1..=70).collect::<Vec<_>>()), at(0));
    let heard = told(&mut room, ann, at(1));
    assert!(heard.starts_with("reset !7 !8 ") && heard.ends_with(" !70"), "{heard}");
    assert_eq!([told(&mut room, bob, at(1)), told(&mut room, cy, at(2))], ["reset", "reset"]);
}

#[test]
fn a_key_counts_only_with_its_user() {
    assert_ne!(member_id("jwt:ann", "k"), member_id("jwt:bob", "k"));
    assert_ne!(member_id("jwt:an", "nk"), member_id("jwt:ann", "k"));
    let (mut room, [old, new]) = room_with(["ann", "ann"]);
    room.outbox.set(old, &sender("ann"), "1", at(0));
    room.outbox.set(new, &sender("ann"), "2", at(0));
    room.leave(old, Duration::ZERO);
    let sent = room.outbox.take(at(1)).unwrap();
    assert_eq!(
        (sent.entries.len(), &*sent.entries[0].value, sent.entries[0].age_millis, sent.gone),
        (1, "2", 1000, vec![])
    );
    room.leave(new, GRACE);
    assert_eq!(room.outbox.take(at(1)).unwrap().gone, [(sender("ann").member, 3000)]);
    assert!(room.outbox.take(at(1)).is_none());
}

#[test]
fn a_refused_entry_is_told_once() {
    let (mut room, [ann]) = room_with(["ann"]);
    room.outbox.set(ann, &sender("ann"), "1", at(0));
    let refused =
        Refused { member: sender("ann").member, broadcast: None, code: Code::Forbidden, detail: String::new() };
    let counts = [true, true, false, true].map(|is_refused| {
        room.outbox.repeat_all();
        let sent = room.outbox.take(at(0)).unwrap();
        room.outbox.judged(&sent, is_refused.then(|| refused.clone()).into_iter().collect()).len()
    });
    assert_eq!(counts, [1, 0, 0, 1]);
}

#[test]
fn a_crowd_is_sent_in_turns() {
    let (mut room, [seat]) = room_with(["ann"]);
    let (value, mut sent) = ("1".repeat(VALUE_BYTES_MAX), std::collections::BTreeSet::new());
    for number in 0..600 {
        room.outbox.set(seat, &sender(&number.to_string()), &value, at(0));
    }
    for _ in 0..3 {
        room.outbox.repeat_all();
        let entries = room.outbox.take(at(0)).unwrap().entries;
        assert!(entries.len() <= 256);
        sent.extend(entries.into_iter().map(|entry| entry.sender.member));
    }
    assert_eq!(sent.len(), 600);
    assert_eq!((0..70).filter(|_| room.outbox.broadcast(&sender("ann"), "cheer", "1")).count(), BROADCASTS_MAX);
}
