//! Feeds the response to a webhook back into Berth: a jq filter turns it into commands. Their idempotency keys follow from the
//! webhook's id, so a webhook that is sent again has no second effect in Berth.

use std::sync::Arc;

use berth_client::Client;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use super::endpoint::ANSWER_BYTES_MAX;
use crate::commands::{Command, Once, Order, Outcome};
use crate::driver::{Delivery, Error, Json, Record};
use crate::jq::Jq;

pub(super) struct Answer {
    pub filter: Arc<Jq>,
    pub client: Client,
}

/// The webhook that is answered.
#[derive(Clone, Copy)]
pub(super) struct About<'a> {
    pub id: &'a str,
    pub record: &'a Record,
    pub delivery: &'a dyn Delivery,
}

/// The input of the filter.
#[derive(Serialize)]
struct Exchange<'a> {
    record: &'a RawValue,
    status: u16,
    body: Json,
}

impl Answer {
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
        let commands = match self.commands(about.record, status, &body).await {
            Ok(commands) => commands,
            Err(cause) => return unusable(format!("`answer` has failed: {cause}")),
        };
        let count = commands.len();
        for (output, command) in commands.into_iter().enumerate() {
            let key = format!("answer-{}-{output}", about.id);
            if let Some(cause) = self.send(command, &key, output + 1 == count, about).await? {
                return unusable(cause);
            }
        }
        Ok(None)
    }

    async fn commands(&self, record: &Record, status: u16, body: &[u8]) -> Result<Vec<Command>, String> {
        let text = String::from_utf8_lossy(body);
        let body = serde_json::from_str(&text).or_else(|_| to_raw_value(&Some(&text).filter(|text| !text.is_empty())));
        let input = body.and_then(|body| to_raw_value(&Exchange { record: &record.value, status, body }));
        let (filter, input) = (self.filter.clone(), input.map_err(|error| error.to_string())?);
        let outputs =
            tokio::task::spawn_blocking(move || filter.run(&input)).await.map_err(|error| error.to_string())??;
        outputs.iter().map(|output| Command::parse(output.get())).collect()
    }

    /// Berth remembers a rejection under its key, so each replay needs a new one. The earlier keys are tried first, because this
    /// command may have been applied, and a later one rejected. Returns the cause if the command has not taken effect.
    async fn send(
        &self,
        command: Command,
        key: &str,
        is_last: bool,
        about: About<'_>,
    ) -> Result<Option<String>, Error> {
        let About { record, delivery, .. } = about;
        let replays = record.sequence.as_ref().filter(|_| record.is_replay()).map_or(0, |sequence| sequence.number);
        let mut refusal = None;
        for replay in 0..=replays {
            let order = Order { command: command.clone(), once: Once::Key(format!("{key}-{replay}")) };
            match order.deliver(&self.client, record, delivery).await {
                // The last command's earlier version was rejected, or there would be no letter.
                Outcome::Changed if replay < replays && is_last => {}
                Outcome::Changed if replay < replays => {
                    let [kind, id, name, _] = command.parts();
                    return Ok(Some(format!(
                        "{name} on {kind}/{id} differs from its earlier version, which may have taken effect; check the \
                         entity, send the missing commands yourself, and delete this letter"
                    )));
                }
                Outcome::Applied | Outcome::Repeated | Outcome::Passed | Outcome::Changed => return Ok(None),
                Outcome::Failed(cause) => refusal = Some(format!("Berth has refused its answer: {cause}")),
                Outcome::Stopped { cause, .. } => {
                    return Err(Error::Fatal(format!("{}: `answer`: {cause}", record.position)));
                }
            }
        }
        Ok(refusal)
    }
}
