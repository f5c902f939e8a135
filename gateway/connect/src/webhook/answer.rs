//! Feeds the response to a webhook back into Berth: a jq filter turns it into commands. Each has a sender of its own, made of the
//! webhook's id and the command's name, and its sequence number counts the replays. Berth tells the outcome of a number whatever
//! the body, so a command is applied once even if the provider answers differently the next time.

use std::collections::HashMap;
use std::sync::Arc;

use berth_client::Client;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::endpoint::ANSWER_BYTES_MAX;
use super::typos;
use crate::commands::{Command, Once, Order, Outcome};
use crate::driver::{Delivery, Error, Json, Record, Unfit};
use crate::jq::Jq;

/// Stored letters are recognised by this, so it must never change.
const REFUSED: &str = "Berth has refused its answer";

pub(super) struct Answer {
    filter: Arc<Jq>,
    client: Client,
}

/// The webhook that is answered.
#[derive(Clone, Copy)]
pub(super) struct About<'a> {
    pub id: &'a str,
    pub record: &'a Record,
    pub delivery: &'a dyn Delivery,
}

/// Identifies one of the commands of an answer.
struct Place {
    sender: Arc<str>,
    /// Begins its idempotency keys. They recognise another command in this place, and one that was sent without a number.
    key: String,
    is_last: bool,
}

/// The input of the filter.
#[derive(Serialize)]
struct Exchange<'a> {
    record: &'a RawValue,
    status: u16,
    body: Json,
}

impl Answer {
    pub(super) fn new(code: &str, client: &Client) -> Result<Self, String> {
        let filter = Arc::new(Jq::compile(code)?);
        typos::check_fields(filter.outline())?;
        Ok(Self { filter, client: client.clone() })
    }

    pub(super) async fn check(&self) -> Result<(), Unfit> {
        typos::check_names(self.filter.outline(), &self.client).await
    }

    /// Returns the cause if the record must become a dead letter.
    pub(super) async fn feed_back(
        &self,
        about: About<'_>,
        status: u16,
        body: Option<Bytes>,
    ) -> Result<Option<String>, Error> {
        let unusable = |cause| Ok(Some(format!("the webhook was delivered with status {status}, but {cause}")));
        let Some(body) = body else {
            return unusable(format!("its answer is longer than {ANSWER_BYTES_MAX} bytes"));
        };
        let commands = match self.commands(about, status, &body).await {
            Ok(commands) => commands,
            Err(cause) => return unusable(format!("`answer` has failed: {cause}")),
        };
        let (count, mut repeats) = (commands.len(), HashMap::new());
        for (output, command) in commands.iter().enumerate() {
            let [kind, id, name, _] = command.parts();
            let repeat = repeats.entry((kind, id, name)).and_modify(|repeat| *repeat += 1).or_insert(0_u32);
            // Stored numbers and keys depend on these, so they must never change.
            let sender = format!("berth-answer/{}/{name}/{repeat}", about.id).into();
            let place = Place { sender, key: format!("answer-{}-{output}", about.id), is_last: output + 1 == count };
            if let Some(cause) = self.send(command, &place, about).await? {
                return unusable(cause);
            }
        }
        Ok(None)
    }

    async fn commands(&self, about: About<'_>, status: u16, body: &[u8]) -> Result<Vec<Command>, String> {
        let text = String::from_utf8_lossy(body);
        let body = serde_json::from_str(&text).or_else(|_| to_raw_value(&Some(&text).filter(|text| !text.is_empty())));
        let input = body.and_then(|body| to_raw_value(&Exchange { record: &about.record.value, status, body }));
        let (input, mut failures) = (input.map_err(|error| error.to_string())?, 0_u32);
        loop {
            let (filter, input) = (self.filter.clone(), input.clone());
            match crate::files::blocking(move || filter.run(&input)).await {
                Ok(outputs) => return outputs?.iter().map(|output| Command::parse(output.get())).collect(),
                Err(unavailable) => about.delivery.pause(failures, &unavailable.to_string()).await,
            }
            failures = failures.saturating_add(1);
        }
    }

    /// A rejection uses a number up, so each replay needs a new one. The earlier ones are tried first, because this command may
    /// have been applied under any of them. Returns the cause if the command has not taken effect.
    async fn send(&self, command: &Command, place: &Place, about: About<'_>) -> Result<Option<String>, Error> {
        let About { record, delivery, .. } = about;
        let replays = record.sequence.as_ref().filter(|_| record.is_replay()).map_or(0, |sequence| sequence.number);
        let deliver = |once| async move {
            Order { command: command.clone(), once }.deliver(&self.client, record, delivery).await
        };
        // If Berth has refused the answer, the last command's predecessor had no effect. Otherwise it may have had one.
        let is_repair = place.is_last && delivery.replayed_cause().is_some_and(|cause| cause.contains(REFUSED));
        let mut refusal = None;
        for offset in 0..=replays {
            let (key, sender) = (format!("{}-{offset}", place.key), place.sender.clone());
            let outcome = match deliver(Once::Both { key, sender: sender.clone(), offset }).await {
                Outcome::Changed => deliver(Once::Inquiry { sender, offset }).await,
                outcome => outcome,
            };
            refusal = Some(match outcome.blaming_record(self.filter.code()) {
                Outcome::Applied | Outcome::Repeated => return Ok(None),
                Outcome::Passed => "its answer was replayed before; replay it again".to_owned(),
                Outcome::Failed(cause) => format!("{REFUSED}: {cause}"),
                Outcome::Changed | Outcome::Unused if offset < replays && is_repair => continue,
                Outcome::Changed | Outcome::Unused => {
                    let [kind, id, name, _] = command.parts();
                    return Ok(Some(format!(
                        "{name} on {kind}/{id} takes the place of another command, which may have taken effect; check the \
                         entity, send the missing commands yourself, and delete this letter"
                    )));
                }
                Outcome::Stopped { cause, .. } => {
                    return Err(Error::Fatal(format!("{}: `answer`: {cause}", record.position)));
                }
            });
        }
        Ok(refusal)
    }
}
