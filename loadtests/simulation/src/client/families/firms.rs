//! Scripts in which deletions and erasures meet the pending work of a [`firm`]. Each has a firm of its own, so it knows what must
//! happen whatever the faults do, and judges that itself.

use std::fmt::Debug;
use std::time::Duration;

use berth_node::entity::Timestamp;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{Answer, Client};
use crate::check::families::{ANSWERED, ERASED_ALIKE, GUARDED, ONLY_DELAYED};
use crate::cluster::ANN;
use crate::firm::{self, BILL, FIRM, LEDGER, NOTARY, State};
use crate::history::Violation;
use crate::history::calls::Reply;
use crate::provider::FINAL;

/// Numbers of these clients begin here, above those of the other users of families.
const FIRST_NUMBER: usize = 650;
const TIMER: Duration = Duration::from_millis(200);
const LOOK_MILLIS: u64 = 200;
/// About twice the time in which the rival of a charge connects.
const RACE_MILLIS_MAX: u64 = 10;
const PAUSE_MILLIS_MAX: u64 = 3000;

#[derive(Clone, Copy, Debug)]
enum Script {
    LockedLedger,
    Race,
    Refounding,
    Erasure,
}

/// One run of a script.
struct Episode {
    client: Client,
    /// Of its firm.
    number: u64,
    /// All that it waits for must happen by this time since the start.
    deadline: Duration,
}

impl Client {
    /// Runs each script once, and again until the run is `last` nanoseconds old. All must be done by `deadline`.
    pub async fn use_firms_until(self, last: u64, deadline: Duration) {
        // A step of the clocks by hours ends a call early, or delays a timer for as long.
        let begin =
            Some(self.history.lock()).filter(|history| !history.resumed.is_empty()).map_or(0, |history| history.healed);
        self.seams.spawner.sleep(Duration::from_nanos(begin.saturating_sub(self.host.elapsed_nanos()))).await;
        let scripts = [Script::LockedLedger, Script::Race, Script::Refounding, Script::Erasure];
        join_all(scripts.map(|script| {
            let (client, number) =
                (self.another(FIRST_NUMBER + script as usize), firm::FIRST_NUMBER * (1 + script as u64));
            Box::pin(Episode { client, number, deadline }.repeat(script, last))
        }))
        .await;
    }
}

impl Episode {
    async fn repeat(mut self, script: Script, last: u64) {
        loop {
            let outcome = self.run(script).await;
            self.client.host.note(format_args!("{script:?} of firm {}: {outcome:?}", self.number), &[]);
            self.client.history.lock().families.episodes.push(outcome);
            let pause = self.client.draw(PAUSE_MILLIS_MAX);
            if self.client.host.elapsed() + Duration::from_millis(pause) >= Duration::from_nanos(last) {
                return;
            }
            self.client.sleep(pause).await;
            self.number += 1;
        }
    }

    /// Returns the name under which the run counts what has happened.
    async fn run(&mut self, script: Script) -> Result<&'static str, Violation> {
        self.must(ANSWERED, FIRM, "open", json!({})).await?;
        match script {
            Script::LockedLedger => self.pay_into_locked_ledger().await,
            Script::Race => self.charge_during_removal().await,
            Script::Refounding => self.found_during_sweep().await,
            Script::Erasure => self.erase_deleted_bill().await,
        }
    }

    /// The firm stays while the call is under way and while its result is parked. Unlocking the ledger posts that once.
    async fn pay_into_locked_ledger(&mut self) -> Result<&'static str, Violation> {
        self.must(ANSWERED, LEDGER, "lock", json!({})).await?;
        let at = Timestamp::from_micros(self.client.seams.clock.wall_micros()) + TIMER;
        self.must(ANSWERED, BILL, "schedule", json!({ "at": at })).await?;
        self.await_state(ONLY_DELAYED, BILL, |bill| bill.calls == 1).await?;
        if self.client.is_drawn(70) {
            self.await_provider(ONLY_DELAYED).await?;
            self.client.sleep(LOOK_MILLIS).await;
        }
        let is_removed = self.remove_firm().await?;
        self.require(GUARDED, !is_removed, "it was removed while its bill awaited a result")?;
        self.must(GUARDED, LEDGER, "unlock", json!({})).await?;
        for kind in [NOTARY, BILL, LEDGER] {
            self.await_state(ONLY_DELAYED, kind, |state| state.postings == 1).await?;
        }
        let is_removed = self.remove_firm().await?;
        self.require(GUARDED, is_removed, "it cannot be removed although its bill is paid")?;
        Ok("payments posted after their ledger was unlocked")
    }

    /// Either may come first, but a charge that was accepted gets its result.
    async fn charge_during_removal(&mut self) -> Result<&'static str, Violation> {
        let mut rival = Self { client: self.client.another(self.client.number + 10), ..*self };
        let charging = async {
            self.client.sleep(self.client.draw(RACE_MILLIS_MAX)).await;
            self.request("POST", BILL, "/charge", "{}").await
        };
        let (charged, is_removed) = tokio::join!(biased; charging, rival.remove_firm());
        if charged?.status != 200 {
            self.require(GUARDED, is_removed?, "both a charge and a removal were refused")?;
            return Ok("charges that came after a removal");
        }
        is_removed?;
        self.await_state(GUARDED, NOTARY, |notary| notary.postings == 1).await?;
        Ok("charges that came before a removal")
    }

    /// A message or a server founds the firm again right after its erasure. The new one has nothing of the old one.
    async fn found_during_sweep(&mut self) -> Result<&'static str, Violation> {
        self.must(ANSWERED, LEDGER, "lock", json!({})).await?;
        if self.client.is_drawn(70) {
            self.must(ANSWERED, NOTARY, "send", json!({ "kind": FIRM, "commands": ["close", "open", "post"] })).await?;
        } else {
            for command in ["close", "open", "post"] {
                self.must(ONLY_DELAYED, FIRM, command, json!({})).await?;
            }
        }
        self.await_state(ONLY_DELAYED, FIRM, |firm| firm.postings == 1).await?;
        self.await_state(ONLY_DELAYED, LEDGER, |ledger| !ledger.is_locked).await?;
        Ok("firms founded again after an erasure")
    }

    /// Any sender can erase a deleted bill. Then the firm erases itself, and that command's call and message arrive.
    async fn erase_deleted_bill(&mut self) -> Result<&'static str, Violation> {
        self.must(ANSWERED, BILL, "quit", json!({})).await?;
        match self.client.draw(4) {
            0 => self.must(ERASED_ALIKE, BILL, "close", json!({})).await?,
            1 => self.must(ERASED_ALIKE, NOTARY, "send", json!({ "kind": BILL, "commands": ["close"] })).await?,
            2 => self.must(ERASED_ALIKE, FIRM, "run", json!({ "kind": BILL, "command": "close" })).await?,
            _ => {
                let (path, headers) = (self.path(BILL, "/close"), [ANN.header(), ("idempotency-key", "close")]);
                self.client.insist(("POST", &path), &headers, "{}").await;
            }
        }
        self.await_json(ERASED_ALIKE, BILL, "/events", |page| page["events"][0]["data"]["erased"] == true).await?;
        self.must(ERASED_ALIKE, FIRM, "purge", json!({})).await?;
        self.await_provider(ERASED_ALIKE).await?;
        self.await_state(ERASED_ALIKE, NOTARY, |notary| notary.postings == 1).await?;
        Ok("deleted bills erased")
    }

    /// Deletes or erases the firm in any way without force. Returns false if a guard forbids that.
    async fn remove_firm(&mut self) -> Result<bool, Violation> {
        let ways =
            [("DELETE", "", ""), ("DELETE", "?erase=true", ""), ("POST", "/quit", "{}"), ("POST", "/close", "{}")];
        let (method, rest, body) = ways[self.client.draw(4) as usize];
        let answer = self.request(method, FIRM, rest, body).await?;
        let is_removed = matches!(answer.status, 200 | 204);
        let is_guarded = answer.json().is_some_and(|problem| problem["reason"] == "not-deletable");
        self.require(GUARDED, is_removed || is_guarded, (method, rest, answer.text()))?;
        Ok(is_removed)
    }

    async fn must(&mut self, promise: &'static str, kind: &str, command: &str, body: Value) -> Result<(), Violation> {
        let answer = self.request("POST", kind, &format!("/{command}"), &body.to_string()).await?;
        self.require(promise, answer.status == 200, (kind, command, answer.text()))
    }

    async fn await_state(
        &mut self,
        promise: &'static str,
        kind: &str,
        holds: fn(State) -> bool,
    ) -> Result<(), Violation> {
        self.await_json(promise, kind, "", |entity| serde_json::from_value(entity["state"].clone()).is_ok_and(holds))
            .await
    }

    async fn await_json(
        &mut self,
        promise: &'static str,
        kind: &str,
        rest: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Result<(), Violation> {
        loop {
            let found = self.request("GET", kind, rest, "").await?.json().unwrap_or_default();
            if holds(&found) {
                return Ok(());
            }
            self.pause(promise, &format!("{kind}{rest} stays {found}")).await?;
        }
    }

    /// Waits until the provider has given a final response to the firm's call.
    async fn await_provider(&mut self, promise: &'static str) -> Result<(), Violation> {
        let replies = FINAL.map(Reply::Status);
        while !self
            .client
            .history
            .lock()
            .calls
            .attempts
            .iter()
            .any(|attempt| attempt.charge.order.number == self.number && replies.contains(&attempt.reply))
        {
            self.pause(promise, "its call is not completed").await?;
        }
        Ok(())
    }

    async fn pause(&mut self, promise: &'static str, complaint: &str) -> Result<(), Violation> {
        self.client.sleep(LOOK_MILLIS).await;
        self.require(promise, self.client.host.elapsed() < self.deadline, complaint)
    }

    async fn request(&mut self, method: &str, kind: &str, rest: &str, body: &str) -> Result<Answer, Violation> {
        self.client.writes += 1;
        let (path, key) = (self.path(kind, rest), format!("{}-{}", self.client.number, self.client.writes));
        let answer = self.client.insist((method, &path), &[("idempotency-key", &key)], body).await;
        let answer = answer.ok_or_else(|| Violation::new(ANSWERED, format!("{method} {path}")))?;
        self.client.host.note(format_args!("{method} {path} {body}: {}", answer.status), &[]);
        Ok(answer)
    }

    fn path(&self, kind: &str, rest: &str) -> String {
        format!("/v1/entities/{kind}/{}{rest}", firm::id(kind, self.number))
    }

    fn require(&self, promise: &'static str, holds: bool, what: impl Debug) -> Result<(), Violation> {
        if holds { Ok(()) } else { Err(Violation::new(promise, format!("firm {}: {what:?}", self.number))) }
    }
}
