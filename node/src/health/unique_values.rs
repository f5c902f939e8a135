//! Reports the stored unique values that lack their claims, in the shards that this node owns.

use std::collections::BTreeSet;

use berth_shared::views::finding::{Code, Finding};

use super::messages::owned;
use crate::shard::maintenance::jobs::claiming::{claim_marks, unclaimed_fields};
use crate::shard::table::ShardTable;

/// Limit on the entities that a finding names.
const NAMED_MAX: usize = 5;

pub(crate) fn findings(table: &ShardTable) -> Vec<Finding> {
    let (mut running, mut unclaimed, mut has_more) = (BTreeSet::new(), Vec::new(), false);
    for hosted in owned(table) {
        for (kind, mark) in claim_marks(&hosted.shard) {
            running.extend(mark.after.map(|_| kind));
            unclaimed.extend(mark.unclaimed.iter().map(|id| {
                let fields = unclaimed_fields(&hosted.shard, kind, id).map(|fields| format!(" ({fields})"));
                format!("{kind}/{}{}", id.escape_debug(), fields.unwrap_or_default())
            }));
            has_more |= mark.has_more;
        }
    }

    let mut findings = Vec::new();
    if !running.is_empty() {
        let kinds = Vec::from_iter(running).join(", ");
        let text = format!("it has yet to claim some stored unique values of {kinds}, so other entities can take them");
        findings.push(Code::ClaimingValues.finding(text));
    }

    if !unclaimed.is_empty() {
        let mut named = unclaimed[..unclaimed.len().min(NAMED_MAX)].join(", ");
        let (more, least) = (unclaimed.len().saturating_sub(NAMED_MAX), if has_more { "at least " } else { "" });
        named.extend((more > 0).then(|| format!(" and {least}{more} more")));
        let text =
            format!("these entities share a unique value with another one, or cannot be read or migrated: {named}");
        findings.push(Code::ValuesUnclaimed.finding(text));
    }
    findings
}
