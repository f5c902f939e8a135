//! `berth-connect replay`: sends a flow's dead letters through the flow again, oldest first. A letter that succeeds is removed, and
//! one that fails again stays with its new cause. A replay that is killed and repeated has the same guarantee as the flow's sink.
//!
//! A letter from before the sink is first replaced by one letter for each of its outputs. Each of those is then a write of its own.
//! A letter is replaced or removed only once it has a receipt, so the flow always knows that its record is taken care of.

use std::collections::HashSet;
use std::slice;

use jiff::{SignedDuration, Timestamp};
use serde_json::value::RawValue;

use crate::driver::{
    Batch, DeadLetter, DeadLetters, Error, Json, Opened, REPLAY_SENDER, Receipts, Record, Sequence, Stage, Writer,
};
use crate::run::{Flow, Progress, Runtime};

/// The sink's partition for replays. Its position is the [`mark`] of the last letter that was written.
pub(crate) const PARTITION: &str = "replay";
const LETTERS_AT_ONCE: usize = 100;

struct Replay<'a> {
    runtime: &'a Runtime,
    letters: &'a dyn DeadLetters,
    writer: Box<dyn Writer>,
    /// The letters that this replay has made and tried, which a later page of the listing may include.
    tried: HashSet<String>,
}

/// In the result, `read` counts letters, `written` records, and `dead_letters` the letters that failed again.
pub(crate) async fn letters(flow: Flow) -> Result<Progress, Error> {
    let runtime = Runtime::unobserved(flow);
    let Some(letters) = runtime.flow().dead_letters.as_deref() else {
        return Err(Error::Fatal("the flow has no `dead_letters`".to_owned()));
    };
    let work = async {
        if runtime.flow().sink.receipts() != Receipts::Needless {
            letters.check_receipts().await?;
        }
        let Opened { writer, position } = runtime.flow().sink.open(PARTITION).await?;
        let mut replay = Replay { runtime: &runtime, letters, writer, tried: HashSet::new() };
        if let Some(position) = position {
            replay.remove_written(&position).await?;
        }
        replay.run().await
    };
    runtime.unless_stuck(runtime.guarded(Box::pin(work))).await?;
    Ok(runtime.progress())
}

impl Replay<'_> {
    /// Removes the letter that an earlier replay wrote just before it was killed.
    async fn remove_written(&self, position: &str) -> Result<(), Error> {
        let time = position.split(' ').next().unwrap_or_default();
        let found = self.letters.list(Some((time, "")), LETTERS_AT_ONCE).await?;
        match found.iter().find(|letter| mark(letter) == position) {
            Some(letter) => self.close_written(letter).await,
            None => Ok(()),
        }
    }

    async fn run(&mut self) -> Result<(), Error> {
        // Otherwise the replay would never end while the running flow keeps making letters.
        let end = format!("{:.6}", Timestamp::now() + SignedDuration::from_secs(60));
        let mut page = self.letters.list(None, LETTERS_AT_ONCE).await?;
        while let Some(last) = page.last() {
            for letter in &page {
                if !self.tried.remove(&letter.id) {
                    self.replay(letter).await?;
                    self.runtime.count(1, 0);
                }
            }
            if last.time > end {
                break;
            }
            page = self.letters.list(Some((&last.time, &last.id)), LETTERS_AT_ONCE).await?;
        }
        Ok(())
    }

    async fn replay(&mut self, letter: &DeadLetter) -> Result<(), Error> {
        if let Some(erasures) = &self.runtime.flow().erasures
            && erasures.discard(letter, self.letters).await?
        {
            return Ok(());
        }
        if letter.stage == Stage::Sink {
            return self.write(letter).await;
        }
        let outputs = match self.outputs(letter).await? {
            Ok(outputs) => outputs,
            Err(cause) => return self.runtime.reject_again(letter, &cause).await,
        };
        if outputs.is_empty() {
            return self.close(letter).await;
        }
        self.write_receipt(letter).await?;
        // The first one replaces the original, so it comes last.
        for output in outputs.iter().rev() {
            self.runtime.store(output).await?;
        }
        for output in &outputs {
            self.write(output).await?;
        }
        self.tried.extend(outputs.into_iter().skip(1).map(|output| output.id));
        Ok(())
    }

    /// Runs the steps, and returns a letter for each output, or the cause of their failure.
    async fn outputs(&self, letter: &DeadLetter) -> Result<Result<Vec<DeadLetter>, String>, Error> {
        let value = match letter.stage {
            Stage::Source => parse(&letter.value),
            _ => Ok(letter.value.clone()),
        };
        let record = match value {
            Ok(value) => Record::new(value, "", &letter.id),
            Err(cause) => return Ok(Err(cause)),
        };
        let mut applied = self.runtime.flow().steps.apply(vec![record], usize::MAX).await?.unwrap_or_default();
        if let Some((_, cause)) = applied.failed.pop() {
            return Ok(Err(cause));
        }
        let time: Timestamp = letter.time.parse().unwrap_or_else(|_| Timestamp::now());
        let output = |record: Record| {
            let later = time.saturating_add(SignedDuration::from_micros(record.output.into())).unwrap_or(time);
            DeadLetter {
                id: if record.output == 0 { letter.id.clone() } else { record.id(&letter.flow) },
                flow: letter.flow.clone(),
                time: format!("{later:.6}"),
                stage: Stage::Sink,
                cause: "its replay was interrupted".to_owned(),
                key: letter.key.clone(),
                position: letter.position.clone(),
                replays: letter.replays,
                value: record.value,
            }
        };
        Ok(Ok(applied.outputs.into_iter().map(output).collect()))
    }

    async fn write(&mut self, letter: &DeadLetter) -> Result<(), Error> {
        // A killed replay has left the letter, or a frozen process of the flow has written it again.
        let receipts = self.letters.find_receipts(slice::from_ref(&letter.id)).await?;
        if receipts.iter().any(|(_, stage)| *stage == Stage::Sink) {
            return self.close(letter).await;
        }
        // The source's sender has passed this record's number, and a rejection uses a number up.
        let sender = format!("{REPLAY_SENDER}{}", letter.id).into();
        let sequence = Some(Sequence { sender, number: u64::from(letter.replays) + 1 });
        let records = [Record { sequence, ..Record::new(letter.value.clone(), &letter.key, &letter.position) }];
        let delivery = self.runtime.handle(Some(letter));
        self.writer.write(Batch { records: &records, position: Some(&mark(letter)), delivery: &delivery }).await?;
        if delivery.rejected() == 0 {
            self.close_written(letter).await?;
            self.runtime.count(0, 1);
        }
        Ok(())
    }

    async fn close_written(&self, letter: &DeadLetter) -> Result<(), Error> {
        if let Some(binding) = &self.runtime.flow().binding {
            binding.replays.count(self.runtime).await?;
        }
        self.close(letter).await
    }

    async fn close(&self, letter: &DeadLetter) -> Result<(), Error> {
        self.write_receipt(letter).await?;
        self.letters.remove(slice::from_ref(&letter.id)).await
    }

    async fn write_receipt(&self, letter: &DeadLetter) -> Result<(), Error> {
        match self.runtime.flow().sink.receipts() {
            Receipts::Needless => Ok(()),
            Receipts::UntilReset | Receipts::Permanent => self.letters.write_receipt(&letter.id, letter.stage).await,
        }
    }
}

/// Names one attempt. A rejection increases `replays` before the mark is stored, so the letter no longer matches it.
fn mark(letter: &DeadLetter) -> String {
    format!("{} {} {}", letter.time, letter.id, letter.replays)
}

/// The value of a letter that its source could not read: text that someone has repaired, or the JSON that has replaced it.
fn parse(value: &RawValue) -> Result<Json, String> {
    let Ok(text) = serde_json::from_str::<String>(value.get()) else { return Ok(value.to_owned()) };
    serde_json::from_str(&text).map_err(|error| format!("the value is not JSON: {error}. Repair it in the dead letter"))
}
