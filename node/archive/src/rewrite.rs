//! Rewrites the objects of one cluster that have data of erased entities, in place.
//!
//! Each marker causes two passes: one at once, and one when the idempotency keys of its time have expired. The second also finds
//! objects that were on their way during the first. A pass is noted at its end, and can be repeated. An object keeps its key.
//!
//! After their first pass, markers are merged, and the merged one causes the second.

use std::collections::BTreeSet;

use futures_util::StreamExt;

use berth_node_storage::journal::{self, Entry};
use berth_shared::ids::ShardId;
use berth_shared::process::cause::in_one_line;

use super::erasures::Erasures;
use super::index::{self, Mentions};
use super::ledger::Ledger;
use super::names::{self, Base, Log};
use super::objects::{Chunks, Cluster, Content, Stretch, read_logs};
use super::prune::SKEW_MICROS;
use super::redact::{Messages, Redactor};
use super::{Error, Location, coverage, merge};

/// Carries out the markers that are due and not `ignored`, and returns how far all are.
pub(super) async fn run(
    location: &Location,
    cluster: &Cluster,
    now_micros: u64,
    messages: Messages,
    merges: bool,
    ignored: &BTreeSet<String>,
) -> Result<Ledger, Error> {
    let mut ledger = Ledger::read(location).await?;
    let replies_micros = cluster.key_micros_max().saturating_add(SKEW_MICROS);
    let mut due = ledger.due(now_micros, replies_micros);
    due.retain(|name| !ignored.contains(name));
    if due.is_empty() {
        return Ok(ledger);
    }

    let mut erasures = Erasures::default();
    for (_, error) in erasures.read(location, due.clone()).await? {
        pass_over_damage(Err(error))?;
    }
    let pass =
        Pass { location: location.reading_unencrypted(), erasures: &erasures, cluster, replies_micros, now_micros };
    let skipped = index::without(location, &erasures.mentions(cluster.shards)).await?;
    pass.run_until_settled(skipped, messages).await?;
    tracing::info!(cluster = location.cluster(), markers = due.len(), "erased entities are removed from the archive");

    let new = ledger.note_pass(due, now_micros);
    if merges {
        for merged in merge::run(location, new).await? {
            ledger.note_merged(merged, now_micros);
        }
    }
    ledger.write(location).await?;
    Ok(ledger)
}

struct Pass<'a> {
    /// Also reads the objects from before a key was added. They are only redacted, so nothing relies on who wrote them.
    location: Location,
    erasures: &'a Erasures,
    cluster: &'a Cluster,
    replies_micros: u64,
    now_micros: u64,
}

impl Pass<'_> {
    /// Redacts all objects but the skipped ones, and again where that has left messages from erased entities.
    async fn run_until_settled(&self, mut skipped: BTreeSet<String>, messages: Messages) -> Result<(), Error> {
        let (mut unsettled, mut seen) = self.run(&skipped, messages.clone()).await?;
        // The records that remove messages from an erased entity do not mention it.
        if !unsettled.is_empty() {
            let fewer = &skipped & &index::without(&self.location, &unsettled).await?;
            if fewer.len() < skipped.len() {
                (unsettled, seen) = self.run(&fewer, messages).await?;
                skipped = fewer;
            }
        }
        // A half can have archived the removal of a row before its parent has archived the row.
        if !unsettled.is_empty() && self.cluster.count > 0 {
            self.run(&skipped, seen.final_removals()).await?;
        }
        Ok(())
    }

    /// Returns the removals that were missing to redact every message, and those that were found.
    async fn run(&self, skipped: &BTreeSet<String>, messages: Messages) -> Result<(Mentions, Messages), Error> {
        let founded = self.cluster.shards;
        let mut redactor = Redactor::new(self.erasures, (founded, self.cluster.count), messages);
        logs(&self.location, skipped, &mut redactor).await?;
        let erased = self.erasures.by_founder(founded);
        for name in self.location.list(names::BASES).await? {
            let Some((base, ..)) = Base::parse(&name).filter(|_| !skipped.contains(&name)) else { continue };
            // Messages may be in the bases of any shard, but replies only in these.
            let has_replies = erased
                .get(&coverage::founder_of(base.shard, founded))
                .is_some_and(|last| base.time_micros.saturating_sub(*last) < self.replies_micros);
            redactor.expired_micros = if has_replies { self.now_micros } else { 0 };
            pass_over_damage(part(&self.location, &name, &base, &redactor).await)?;
        }
        Ok((redactor.unsettled.into_inner(), redactor.messages))
    }
}

async fn logs(location: &Location, skipped: &BTreeSet<String>, redactor: &mut Redactor<'_>) -> Result<(), Error> {
    let mut listed = location.list_with_sizes(names::LOG).await?;
    listed.retain(|(name, _)| !skipped.contains(name));
    let logs = listed.iter().rev().filter_map(|(name, bytes)| Some((Log::parse(name)?, *bytes))).collect();
    let mut read = read_logs(location, logs);
    while let Some((log, content)) = read.next().await {
        match content.map(|Content { stretches, key }| (redacted(stretches, redactor), key)) {
            Ok((Some((stretches, body)), key)) => {
                location.with_key(key).put(&log.name(), stretches, body).await?;
            }
            other => pass_over_damage(other.map(drop))?,
        }
    }
    Ok(())
}

/// Header and body of a log object; `None` if it stays as it is.
fn redacted(mut content: Vec<(Stretch, Vec<Entry>)>, redactor: &mut Redactor<'_>) -> Option<(Vec<Stretch>, Vec<u8>)> {
    let mut has_changed = false;
    for (stretch, entries) in content.iter_mut().rev() {
        has_changed |= redactor.entries(stretch, entries);
    }
    has_changed.then(|| {
        let (mut stretches, mut body) = (Vec::new(), Vec::new());
        for (stretch, entries) in content {
            let rows = journal::rows::write(ShardId(stretch.shard), &entries);
            stretches.push(Stretch { bytes: rows.len(), ..stretch });
            body.extend(rows);
        }
        (stretches, body)
    })
}

async fn part(location: &Location, name: &str, base: &Base, redactor: &Redactor<'_>) -> Result<(), Error> {
    let (mut chunks, before, key): (Chunks, _, _) = location.get_with_key(name).await?;
    let (mut rest, mut body) = (before.clone(), Vec::with_capacity(before.len()));
    for bytes in &mut chunks {
        let chunk = redactor.chunk(base, &rest.split_to(rest.len().min(*bytes)));
        let chunk = chunk.map_err(|error| location.invalid(name, &error))?;
        *bytes = chunk.len();
        body.extend_from_slice(&chunk);
        // Commands share this thread.
        tokio::task::yield_now().await;
    }
    if body != before {
        location.with_key(key).put(name, chunks, body).await?;
    }
    Ok(())
}

/// One object that cannot be read must not keep erased data in all the others.
fn pass_over_damage(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(error) if error.is_missing() => Ok(()),
        Err(error) if error.is_unreadable() => {
            tracing::error!("erased data may stay in the archive until it is pruned: {}", in_one_line(&error));
            Ok(())
        }
        other => other,
    }
}
