//! Takes all partitions of a feed back to the earliest time at which one has lost events. An operator cannot tell which partition a
//! row in the sink came from, and repairs the sink by time.

use std::collections::BTreeSet;

use berth_client::{Assignment, Feed, Report};
use jiff::Timestamp;

use super::operator::after_gaps;
use super::{Runtime, position};
use crate::driver::{Error, Receipts, Source};

/// Moves all partitions but the one with the earliest loss, and returns `assignment` with the new cursors. The caller resumes that
/// one afterwards, so a repair that fails in between finds the same time again.
pub(super) async fn partitions(
    runtime: &Runtime,
    source: &dyn Source,
    assignment: &Assignment,
    reports: &mut Vec<Report>,
    say: &(dyn Fn(&str) + Sync),
) -> Result<Assignment, Error> {
    let (sink, mut assignment) = (&runtime.flow.sink, assignment.clone());
    // Commands cannot be taken back, and those that come again run twice once their keys have expired.
    let Some(feed) = source.feed().filter(|_| sink.receipts() != Receipts::Permanent) else { return Ok(assignment) };
    let (count, mut cursors, mut losses) = (assignment.partitions, Vec::new(), Vec::new());
    let mut forgotten = BTreeSet::new();
    for held in &mut assignment.held {
        let name = format!("{}/{count}", held.partition);
        let stored = match sink.stores_positions() {
            true => position::find(runtime, source, &name).await?,
            false => held.cursor.clone(),
        };
        let Some(cursor) = stored.filter(|position| !position.starts_with('@')) else { continue };
        let loss = earliest_loss(feed.clone().partition(held.partition, count), cursor.clone(), &mut forgotten).await?;
        losses.extend(loss.map(|time| (time, held.partition)));
        cursors.push((held, name, cursor));
    }
    let Some((time, earliest)) = losses.into_iter().min() else { return Ok(assignment) };
    for kind in forgotten {
        say(&format!("{} has also missed deletions of {kind}, which are forgotten by now", source.name()));
    }
    for (held, name, cursor) in cursors {
        if held.partition == earliest {
            continue;
        }
        let cursor = after_gaps(source, &name, Some(cursor.clone())).await?.map_or(cursor, |(_, resumed)| resumed);
        let mut reader = feed.clone().partition(held.partition, count).cursor(format!("{cursor}@{time}"));
        let cursor = reader.next_raw().await.map_err(|error| unread(&error))?.cursor;
        if sink.stores_positions() {
            position::replace(runtime, source, &name, &cursor).await?;
        }
        held.cursor = Some(cursor);
        let (partition, epoch, cursor) = (held.partition, held.epoch, held.cursor.clone());
        reports.push(Report { partition, epoch, cursor, ..Report::default() });
    }
    say(&format!(
        "{} repeats all that has survived after {time}; remove what the sink has of its later events before you start the flow",
        source.name()
    ));
    Ok(assignment)
}

/// A forgotten deletion is no reason to go back, so its kind is only added to `forgotten`.
async fn earliest_loss(
    feed: Feed,
    mut cursor: String,
    forgotten: &mut BTreeSet<String>,
) -> Result<Option<Timestamp>, Error> {
    let mut times = Vec::new();
    while let Err(error) = feed.clone().limit(1).cursor(&cursor).next_raw().await {
        let changed = error.history_changed().ok_or_else(|| unread(&error))?;
        // The caller explains a position that cannot be resumed.
        let Some(resume) = changed.resume.clone().filter(|resume| *resume != cursor) else { return Ok(None) };
        if changed.forgotten.is_empty() {
            times.extend(changed.time.as_deref().and_then(|time| time.parse::<Timestamp>().ok()));
        }
        forgotten.extend(changed.forgotten.iter().cloned());
        cursor = resume;
    }
    Ok(times.into_iter().min())
}

fn unread(error: &berth_client::Error) -> Error {
    Error::Fatal(format!("the feed cannot be read: {error}"))
}
