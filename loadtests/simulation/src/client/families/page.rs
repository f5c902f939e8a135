//! A member's page: a socket with frames, which watches each desk of an organization by itself, and both in a list. After each
//! frame, the desks must be the same in both.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::super::GRACE;
use super::super::strangers::numbers_after;
use super::spy::SILENT_TURNS;
use super::{Client, ORGS, Shift};
use crate::cluster::EndUser;
use crate::family::DESK;
use crate::history::families::{Sighting, Way};

/// The id of the list's watch. Those of the desks are their numbers.
const LIST: u64 = 2;
/// Messages after which the page is opened anew.
const MESSAGES_MAX: usize = 40;

#[derive(Default)]
struct Page {
    /// The last update of each watch that is in frames.
    shown: BTreeMap<u64, Value>,
    /// A difference, and its watches that no later frame has had. It counts only once they all have, because a watch that leaves the
    /// frames keeps its last update for a while.
    doubt: Option<(String, BTreeSet<u64>)>,
}

impl Client {
    pub(super) async fn show_pages(mut self, user: EndUser, shift: Shift<'_>) {
        while self.next_turn(shift).await.is_some() {
            self.current = self.draw(self.connections.len() as u64) as usize;
            self.show_page(user, ORGS[self.draw(2) as usize], shift).await;
        }
    }

    async fn show_page(&self, user: EndUser, org: &str, shift: Shift<'_>) -> Option<()> {
        let desk = |id: u64| json!({ "id": id, "watch": { "kind": DESK, "id": format!("{org}/{id}") } });
        let list = json!({ "id": LIST, "watch": { "path": format!("/v1/entities/{DESK}?where=@tenant:eq:{org}") } });
        let first = [json!({ "auth": user.header().1 }), json!({ "use": ["frames"] }), desk(0), desk(1), list];
        let (spawner, mut page) = (self.seams.spawner, Page::default());
        let mut socket = spawner.timeout(GRACE, self.open_socket(&first)).await??;
        for _ in (0..MESSAGES_MAX).take_while(|_| !(shift.is_over)()) {
            let received = spawner.timeout(SILENT_TURNS * shift.pause, socket.next()).await??.ok()?;
            let Message::Text(text) = received else { continue };
            self.host.note(format_args!("{} gets {:.2000}", self.number, text.as_str()), &[]);
            let at = self.host.elapsed_nanos();
            let sighting = |number| Sighting { user: user.principal, number, way: Way::Frame, not_before: 0, at };
            self.history.lock().families.sightings.extend(numbers_after("\"number\":", &text).map(sighting));
            if let Err(difference) = page.take(&serde_json::from_str(&text).ok()?) {
                self.fail(format!("a frame shows half of a command: {difference}"));
                return None;
            }
        }
        Some(())
    }
}

impl Page {
    fn take(&mut self, message: &Value) -> Result<(), String> {
        let Some(frame) = message["frame"].as_array() else {
            if let Some(id) = message["id"].as_u64() {
                self.shown.remove(&id);
                self.doubt = None;
            }
            return Ok(());
        };
        for (id, update) in frame.iter().filter_map(|it| Some((it["id"].as_u64()?, &it["update"]))) {
            self.shown.insert(id, update.clone());
            if let Some((difference, watches)) = &mut self.doubt
                && watches.remove(&id)
                && watches.is_empty()
            {
                return Err(difference.clone());
            }
        }
        self.doubt = self.doubt.take().or_else(|| (0..LIST).find_map(|desk| self.difference(desk)));
        Ok(())
    }

    fn difference(&self, id: u64) -> Option<(String, BTreeSet<u64>)> {
        let (desk, rows) = (self.shown.get(&id)?, self.shown.get(&LIST)?["result"]["entities"].as_array()?);
        let listed = rows.iter().find(|row| row["id"] == desk["id"]).map_or(Some(0), |row| row["version"].as_u64());
        let differs = desk.get("state").is_some() && listed != desk["version"].as_u64();
        differs.then(|| (format!("{desk} beside {rows:?}"), BTreeSet::from([id, LIST])))
    }
}
