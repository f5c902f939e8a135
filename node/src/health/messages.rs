//! Measures the pending, parked and postponed messages of the shards that this node owns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::BootInstant;
use berth_shared::views::agenda_view::WaitingView;
use berth_shared::views::finding::{Code, Finding};

use crate::config::ShardConfig;
use crate::shard::messaging::agenda::Tally;
use crate::shard::table::{Replica, ShardTable};

/// A failed timer is tried again within two minutes, so its finding lasts until it succeeds.
const FAILED_TIMER_SHOWN: Duration = Duration::from_secs(150);
const DROPPED_SHOWN: Duration = Duration::from_secs(3600);
/// Limit on the entities that the finding about dropped results names.
const CALLERS_SHOWN_MAX: usize = 10;

/// Sums over the shards that this node owns.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) parked: usize,
    pub(crate) postponed: usize,
    pub(crate) postponed_bytes: usize,
    /// The size that `shard.agenda_max` limits.
    pub(crate) bytes: usize,
}

pub(crate) fn totals(table: &ShardTable) -> Totals {
    let mut totals = Totals::default();
    for hosted in owned(table) {
        let agenda = &hosted.shard.machine().agenda;
        totals.parked += agenda.parked();
        totals.postponed += agenda.postponed_tally().map_or(0, Tally::messages);
        totals.postponed_bytes += agenda.postponed_tally().map_or(0, Tally::bytes);
        totals.bytes += agenda.bytes();
    }
    totals
}

/// True if the shards that this node owns hold as many messages as they may.
pub(crate) fn is_full(table: &ShardTable, config: &ShardConfig) -> bool {
    totals(table).bytes >= config.agenda_max.as_usize()
}

/// Tells the executors whether room for messages is getting short.
pub(crate) fn limit_parking(table: &ShardTable, config: &ShardConfig) {
    let is_half_full = totals(table).bytes >= config.agenda_max.as_usize() / 2;
    for hosted in table.all() {
        hosted.shard.machine().agenda.set_half_full(is_half_full);
    }
}

/// Age of the oldest message that the receiver's shard has not confirmed, or that waits in a backlog.
pub(crate) fn delay_seconds(table: &ShardTable, now_micros: u64) -> u64 {
    waiting(table, now_micros).iter().map(|waiting| waiting.seconds).max().unwrap_or(0)
}

pub(crate) fn owned(table: &ShardTable) -> impl Iterator<Item = Arc<Replica>> + use<> {
    table.all().into_iter().filter(|hosted| hosted.group.term().is_some())
}

pub(crate) fn waiting(table: &ShardTable, now_micros: u64) -> Vec<WaitingView> {
    let mut waiting = Vec::new();
    for hosted in owned(table) {
        let agenda = &hosted.shard.machine().agenda;
        waiting.extend(agenda.backlogs.oldest().map(|(micros, _)| WaitingView {
            shard: hosted.shard.id().0,
            to: hosted.shard.id().0,
            seconds: now_micros.saturating_sub(micros) / 1_000_000,
            messages: agenda.backlogs.messages(),
            bytes: agenda.backlogs.bytes(),
        }));
        waiting.extend(agenda.pending.iter().filter_map(|(to, pending)| {
            Some(WaitingView {
                shard: hosted.shard.id().0,
                to: to.shard().0,
                seconds: now_micros.saturating_sub(pending.since_micros()?) / 1_000_000,
                messages: pending.messages(),
                bytes: pending.bytes(),
            })
        }));
    }
    waiting
}

/// The findings about messages that are held up.
pub(crate) fn findings(table: &ShardTable, config: &ShardConfig, now_micros: u64) -> Vec<Finding> {
    let Totals { parked, postponed, postponed_bytes, .. } = totals(table);
    let mut findings = Vec::new();
    let mut add =
        |code: Code, text: &str| findings.push(code.finding(format!("{text}: see /v1/agenda on its admin port")));
    if !config.agenda {
        add(Code::AgendaOff, "it runs no messages or timers, because shard.agenda is false");
    }
    if is_full(table, config) {
        add(Code::AgendaFull, "shard.agenda_max is reached, so commands that send messages are refused");
    }
    if parked > 0 {
        add(Code::MessagesParked, &format!("{parked} messages are parked"));
    }
    // Postponed messages are normal, so they are mentioned only if they take much of the room.
    let percent = postponed_bytes * 100 / config.agenda_max.as_usize();
    if percent >= 25 {
        add(Code::MessagesWaiting, &format!("{postponed} postponed messages take {percent} % of shard.agenda_max"));
    }
    findings.extend(super::lateness::findings(table, now_micros));
    findings
}

/// The findings about timers that have lately failed on this node, and about results that it has dropped.
pub(crate) fn setbacks(table: &ShardTable, now: BootInstant) -> Vec<Finding> {
    let replicas = table.all();
    let latest = replicas.iter().filter_map(|hosted| hosted.shard.setbacks.failed_timers.get());
    let recent = latest.filter(|(time, _)| now < *time + FAILED_TIMER_SHOWN);
    let kinds: BTreeSet<String> = recent.map(|(_, kind)| kind).collect();

    let failed = (!kinds.is_empty()).then(|| {
        let kinds = Vec::from_iter(kinds).join(", ");
        Code::TimersFail.finding(format!("timers of {kinds} fail, and are retried each minute: its log has the cause"))
    });
    failed.into_iter().chain(dropped_results(&replicas, now)).collect()
}

/// Names the entities whose results were dropped, the latest first.
fn dropped_results(replicas: &[Arc<Replica>], now: BootInstant) -> Option<Finding> {
    let all = replicas.iter().flat_map(|hosted| hosted.shard.setbacks.dropped_results.get());
    let mut recent: Vec<_> = all.filter(|(time, _)| now < *time + DROPPED_SHOWN).collect();
    recent.sort_by(|one, other| other.cmp(one));

    let shown: Vec<_> = recent.iter().take(CALLERS_SHOWN_MAX).map(|(_, entity)| entity.as_str()).collect();
    let more = if recent.len() > shown.len() { " and others" } else { "" };
    let text = format!("it has dropped the results of calls of {}{more}: its log names each call", shown.join(", "));
    (!shown.is_empty()).then(|| Code::ResultsDropped.finding(text))
}
