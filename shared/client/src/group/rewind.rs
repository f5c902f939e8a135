//! Takes all partitions of a stopped group back to one time, after a recovery or restore.

use super::{Group, Report};
use crate::error::Error;
use crate::feed::Feed;
use crate::problem::HistoryChanged;

impl Group {
    /// Makes all partitions deliver again what has survived after the time of `changed`. Use it if you cannot tell which partition
    /// your results came from: stop all members, drop what you have from after that time, and call this.
    ///
    /// If another partition has lost earlier events, it changes nothing and fails with that [`Error::history_changed`]. Drop those
    /// results too, and call it again.
    pub async fn rewind(&self, changed: &HistoryChanged) -> Result<(), Error> {
        let invalid = |why: &str| Error::Invalid(why.to_owned());
        if !changed.forgotten.is_empty() {
            return Err(invalid(
                "no event is lost, so there is nothing to repeat; resume the member, or reset the group",
            ));
        }
        let time = changed.time.as_deref().ok_or_else(|| invalid("this history cannot be resumed; reset the group"))?;
        let has_members = || invalid("the group has members; stop them first, and wait for those that did not leave");
        if self.status().await?.members > 0 {
            return Err(has_members());
        }
        let mut member = self.manual_member("rewind");
        let before = member.sync(Vec::new()).await?;
        let work = async {
            if before.held.len() < usize::from(before.partitions) {
                return Err(has_members());
            }
            let mut reports = Vec::new();
            for held in &before.held {
                let Some(cursor) = held.cursor.clone() else { continue };
                let feed = self.feed.clone().partition(held.partition, before.partitions).limit(1);
                let cursor = Some(rewound(feed, cursor, time).await?);
                reports.push(Report { partition: held.partition, epoch: held.epoch, cursor, ..Report::default() });
            }
            // The group ignores the reports for partitions that another member has taken meanwhile.
            let after = member.sync(reports).await?;
            let is_kept = after.held.iter().map(|held| held.epoch).eq(before.held.iter().map(|held| held.epoch));
            if is_kept { Ok(()) } else { Err(has_members()) }
        };
        let result = work.await;
        result.and(member.leave(Vec::new()).await)
    }
}

/// Passes the breaks of one cursor that are not before `time`, and then takes it back to that time.
async fn rewound(feed: Feed, mut cursor: String, time: &str) -> Result<String, Error> {
    let is_covered = |lost: &str| crate::time::compare(lost, time).is_ge();
    while let Err(error) = feed.clone().cursor(&cursor).next_raw().await {
        match error.history_changed() {
            // The member that next reads this partition is told of the gap.
            Some(changed) if !changed.forgotten.is_empty() => break,
            Some(HistoryChanged { time: Some(lost), resume: Some(resume), .. })
                if is_covered(lost) && *resume != cursor =>
            {
                cursor.clone_from(resume);
            }
            _ => return Err(error),
        }
    }
    Ok(feed.cursor(format!("{cursor}@{time}")).next_raw().await?.cursor)
}
