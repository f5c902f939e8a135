//! The sink of commands. It stores no position, because Berth recognises a repeated command by its sequence number or key.

use std::sync::Arc;

use berth_client::Client;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use serde::Deserialize;
use tokio::sync::Semaphore;

use super::chain::Chain;
use super::order::Outcome;
use super::{Command, IN_FLIGHT_MAX, Once, Order, queues};
use crate::driver::{Batch, Context, Delivery, Error, Invalid, Opened, Receipts, Record, Reply, Sink, Writer};

/// Longer senders are hashed. Even if every byte must be percent-encoded, this many fit into the header.
const SENDER_BYTES_MAX: usize = 320;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    pub(super) commands: bool,
}

#[derive(Clone)]
struct Commands {
    flow: String,
    client: Client,
    /// The text of the flow's jq steps.
    programs: Arc<str>,
    /// Shared by all partitions.
    in_flight: Arc<Semaphore>,
}

pub(crate) async fn sink(settings: Settings, context: &Context) -> Result<Box<dyn Sink>, Invalid> {
    if !settings.commands {
        return Err(Invalid::new("commands", "must be true; each record names its own kind, id and command"));
    }
    if !context.has_dead_letters {
        let cause = "needs `dead_letters` in its flow, such as { folder = \"failed\" }, because only a replay can send a \
                     rejected command again";
        return Err(Invalid::new("commands", cause));
    }
    let in_flight = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
    let programs = context.programs.as_str().into();
    Ok(Box::new(Commands { flow: context.flow.clone(), client: context.client.clone(), programs, in_flight }))
}

impl Sink for Commands {
    fn stores_positions(&self) -> bool {
        false
    }

    fn receipts(&self) -> Receipts {
        Receipts::Permanent
    }

    fn open<'a>(&'a self, _partition: &'a str) -> Reply<'a, Opened> {
        Box::pin(async { Ok(Opened { writer: Box::new(self.clone()), position: None }) })
    }
}

impl Writer for Commands {
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        Box::pin(self.write_batch(batch))
    }
}

impl Commands {
    async fn write_batch(&self, Batch { records, delivery, .. }: Batch<'_>) -> Result<(), Error> {
        let (mut parsed, mut orders) = (Vec::with_capacity(records.len()), Vec::with_capacity(records.len()));
        for record in records {
            match Command::parse(record.value.get()) {
                Ok(command) => {
                    parsed.push(record);
                    orders.push(Order { command, once: self.once(record) });
                }
                Err(cause) => delivery.reject(record, &cause).await?,
            }
        }
        let (mut queues, mut running) = (queues(&orders).into_iter(), FuturesUnordered::new());
        loop {
            while running.len() < IN_FLIGHT_MAX
                && let Some(queue) = queues.next()
            {
                running.push(self.write_queue(queue, &parsed, &orders, delivery));
            }
            // An error drops the commands in flight. They are sent again, before any later command of their entities.
            let Some(result) = running.next().await else { return Ok(()) };
            result?;
        }
    }

    /// Sends the orders of one family, which are at the places in `queue`.
    async fn write_queue(
        &self,
        queue: Vec<usize>,
        records: &[&Record],
        orders: &[Order],
        delivery: &dyn Delivery,
    ) -> Result<(), Error> {
        let pause = |attempt, cause: String| async move { delivery.pause(attempt, &cause).await }.boxed();
        let mut chain = Chain::new(&self.client, &self.in_flight);

        // A replay goes alone, because its sender may have been passed by a later replay, and not by a lost batch.
        for places in queue.chunk_by(|one, next| !records[*one].is_replay() && !records[*next].is_replay()) {
            let traced: Vec<_> = places.iter().map(|place| (&orders[*place], records[*place].trace())).collect();
            let mut done = 0;
            while done < places.len() {
                for outcome in chain.send(&traced[done..], &pause).await {
                    self.conclude(outcome, records[places[done]], delivery).await?;
                    done += 1;
                }
            }
        }
        Ok(())
    }

    /// Makes a dead letter of a record that has failed, or ends the write.
    async fn conclude(&self, outcome: Outcome, record: &Record, delivery: &dyn Delivery) -> Result<(), Error> {
        match outcome.blaming_record(&self.programs) {
            // The source has written the letter again, which has reset its count of replays. The letter must stay until that
            // count reaches the latest replay, whose outcome Berth still knows.
            Outcome::Passed if record.is_replay() => {
                delivery.reject(record, "this letter was replayed before; replay it again").await
            }
            // If a step has given another result in a repetition, the first version of the command has counted.
            Outcome::Applied | Outcome::Repeated | Outcome::Passed | Outcome::Changed | Outcome::Unused => Ok(()),
            // After a kill at this point, the repetition fails in the same way, because no later number has run.
            Outcome::Failed(cause) => delivery.reject(record, &cause).await,
            Outcome::Stopped { cause, is_about_credential: true, .. } => Err(Error::Outage(cause)),
            Outcome::Stopped { cause, .. } => {
                let position = &record.position;
                Err(Error::Fatal(format!(
                    "{position}: {cause}. Correct the flow or the kind, or drop this record in a jq step"
                )))
            }
        }
    }

    /// Stored numbers and keys depend on this, so it must never change.
    fn once(&self, record: &Record) -> Once {
        let Some(sequence) = &record.sequence else { return Once::Key(record.id(&self.flow)) };
        // Two flows may read the same source.
        let mut sender = format!("{}/{}", self.flow, sequence.sender);
        if sender.len() > SENDER_BYTES_MAX {
            sender = blake3::hash(sender.as_bytes()).to_hex().to_string();
        }
        Once::Sequence { sender: sender.into(), offset: sequence.number, output: record.output.into() }
    }
}
