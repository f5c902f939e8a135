//! A client that has relays send notes, and sets, moves and cancels reminders, while everything fails. It records what became of
//! them, and judges nothing.

use std::time::Duration;

use berth_node::entity::Timestamp;
use serde_json::json;

use super::Client;
use crate::history::Agenda;
use crate::relay::{self, Note};

pub(super) const RELAYS: u64 = 3;
/// Notes per command.
const NOTES_MAX: u64 = 3;
/// The same for slow notes, and how often one goes back and forth.
const SLOW_NOTES_MAX: u64 = 12;
const RETURNS_MAX: u64 = 2;
/// How far ahead something is due: far enough that the owner may change meanwhile.
const AHEAD_MICROS_MAX: u64 = 2_500_000;
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

impl Client {
    /// Sends commands until the run is `last` nanoseconds old, with a mean `pause` between them. Reads their effects from `end`
    /// on, and waits up to `timeout` for the missing ones.
    pub async fn schedule_until(
        &mut self,
        last: u64,
        end: u64,
        pause: Duration,
        timeout: Duration,
        slow_percent: u64,
    ) -> Result<Agenda, String> {
        let (mut agenda, mut reminders) = (Agenda::default(), 0);
        while self.host.is_before(last) {
            if slow_percent > 0 && self.is_drawn(slow_percent) {
                self.send_slow_notes(&mut agenda.notes).await;
            } else if self.is_drawn(65) {
                self.send_notes(&mut agenda.notes).await;
            } else {
                self.set_reminder(reminders).await;
                reminders += 1;
            }
            let pause = self.draw(2 * pause.as_nanos() as u64 + 1);
            self.seams.spawner.sleep(Duration::from_nanos(pause)).await;
        }
        let end = self.host.end_of_work(end);
        self.seams.spawner.sleep(Duration::from_nanos(end.saturating_sub(self.host.elapsed_nanos()))).await;
        let deadline = end + timeout.as_nanos() as u64;
        for number in 0..reminders {
            let reminder = format!("reminder/{number}");
            while !self.state(&reminder).await["dueAt"].is_null() && self.host.elapsed_nanos() < deadline {
                self.seams.spawner.sleep(LOOK_INTERVAL).await;
            }
            agenda.reminders.push(self.read_log(&format!("/v1/entities/{reminder}")).await?);
        }
        loop {
            agenda.arrivals.clear();
            for number in 0..RELAYS {
                let state = self.state(&format!("relay/{number}")).await;
                let state: Option<relay::State> = serde_json::from_value(state).map_err(|error| error.to_string())?;
                agenda.arrivals.extend(state.unwrap_or_default().arrivals);
            }
            if agenda.arrivals.len() >= agenda.notes.len() || self.host.elapsed_nanos() > deadline {
                return Ok(agenda);
            }
            self.seams.spawner.sleep(LOOK_INTERVAL).await;
        }
    }

    async fn send_notes(&mut self, sent: &mut Vec<Note>) {
        let (from, to, first) = (self.draw(RELAYS), self.draw(RELAYS), sent.len());
        for _ in 0..=self.draw(NOTES_MAX) {
            sent.push(Note {
                number: sent.len(),
                from,
                to,
                at: self.is_drawn(40).then(|| self.soon()),
                ..Note::default()
            });
        }
        self.tell(&format!("relay/{from}/send"), &format!("notes-{first}"), &json!({ "notes": sent[first..] })).await;
    }

    /// Sends notes that give their receiver a backlog. Some come back, so that two backlogs feed each other.
    async fn send_slow_notes(&mut self, sent: &mut Vec<Note>) {
        let (from, to, first) = (self.draw(RELAYS), self.draw(RELAYS), sent.len());
        let mut notes = Vec::new();
        for _ in 0..=self.draw(SLOW_NOTES_MAX) {
            let returns_max = self.draw(RETURNS_MAX + 1) as u8;
            let note = Note { number: sent.len(), from, to, is_slow: true, returns_max, ..Note::default() };
            notes.push(note);
            sent.extend(std::iter::successors(Some(note), Note::returned));
        }
        self.tell(&format!("relay/{from}/send"), &format!("notes-{first}"), &json!({ "notes": notes })).await;
    }

    /// Each reminder is a new one, because a later command would repair a timer that was lost.
    async fn set_reminder(&mut self, number: usize) {
        let set = format!("reminder/{number}/set");
        self.tell(&set, "set", &json!({ "dueAt": self.soon() })).await;
        match self.draw(6) {
            0 => self.tell(&format!("reminder/{number}/cancel"), "cancel", &json!({})).await,
            1 | 2 => self.tell(&set, "move", &json!({ "dueAt": self.soon() })).await,
            _ => {}
        }
    }

    fn soon(&self) -> Timestamp {
        Timestamp::from_micros(self.seams.clock.wall_micros() + self.draw(AHEAD_MICROS_MAX))
    }
}
