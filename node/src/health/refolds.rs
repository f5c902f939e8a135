//! The findings about changed kinds in Rust: states that are being refolded, were wrong or could not be checked, and
//! retention that waits. It only reads what the replicas have counted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::views::finding::{Code, Finding};

use crate::shard::maintenance::jobs::trimming::kinds_with_paused_retention;
use crate::shard::maintenance::unread::unread_values;
use crate::shard::state::refold::Refolds;
use crate::shard::table::ShardTable;

/// A shorter renewal, such as that of a new and empty replica, is not worth a finding.
const RENEWAL_TIME_MIN: Duration = Duration::from_secs(1);

/// `renewal_time` is the time for which the present renewal has run.
pub(crate) fn findings(shard_table: &ShardTable, renewal_time: Duration) -> Vec<Finding> {
    let mut outdated: BTreeMap<String, Vec<u16>> = BTreeMap::new();
    let mut totals: BTreeMap<String, Refolds> = BTreeMap::new();
    let (mut paused, mut unread) = (BTreeSet::new(), BTreeMap::new());
    for hosted in shard_table.all() {
        for kind in hosted.shard.outdated_kinds() {
            outdated.entry(kind).or_default().push(hosted.shard.id().0);
        }
        for (kind, refolds) in hosted.shard.refolds() {
            let total = totals.entry(kind).or_default();
            total.healed += refolds.healed;
            total.adopted += refolds.adopted;
        }
        unread.extend(unread_values(&hosted.shard));
        paused.extend(kinds_with_paused_retention(&hosted.shard));
    }

    let mut findings = Vec::new();
    for (kind, shards) in outdated.into_iter().filter(|_| renewal_time >= RENEWAL_TIME_MIN) {
        let text = format!("it is folding the states of {kind} anew, with {} of its replicas left", shards.len());
        findings.push(Code::StatesRefolding.finding(text).with_shards(shards));
    }
    for (kind, Refolds { healed, adopted }) in totals {
        if healed > 0 {
            findings.push(Code::StatesHealed.finding(format!(
                "it has corrected {healed} of its states of {kind}, which differed from their events; its log names them"
            )));
        }
        if adopted > 0 {
            findings.push(Code::SnapshotsAdopted.finding(format!(
                "it has kept {adopted} of its snapshots of {kind} unchecked, because it cannot read their events; its log \
                 names them"
            )));
        }
    }
    findings.extend(paused.into_iter().map(|kind| {
        Code::RetentionPaused.finding(format!(
            "it removes no old events of {kind}, because a newer release has run. That ends with its update, seven days \
             after a rollback, or when its disk is nearly full"
        ))
    }));
    findings.extend(unread.into_iter().map(|((_, field), key)| {
        Code::ValuesUnread.finding(format!(
            "the code no longer reads {field}, in which {} has a value. Such entities keep their old events until the disk is \
             nearly full. Give a renamed field #[serde(alias)], or keep a removed one with #[serde(default, skip_serializing)]",
            key.as_str().escape_debug()
        ))
    }));
    findings
}
