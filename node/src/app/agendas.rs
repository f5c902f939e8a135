//! Shows operators what the shards of this node have to do with others, and lets them decide about messages that are set aside.

use std::sync::Arc;

use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::context::NodeContext;
use super::stages::Stage;
use crate::admin::agenda::{self, AgendaView, ParkedView, WaitingView};
use crate::config::ShardConfig;
use crate::shard::messaging::agenda::{Envelope, Rows, is_parked};
use crate::shard::table::{Replica, ShardTable};
use crate::store;

/// Messages that are shown per shard.
const SHOWN_MAX: usize = 100;

pub(crate) struct Agendas {
    pub(crate) stage: watch::Receiver<Stage>,
    pub(crate) seams: Seams,
}

impl Agendas {
    fn shard_table(&self) -> Option<Arc<ShardTable>> {
        self.stage.borrow().context().map(|context| context.shard_table.clone())
    }
}

impl agenda::Agendas for Agendas {
    fn survey(&self) -> BoxFuture<'static, AgendaView> {
        let (table, now) = (self.shard_table(), self.seams.clock.wall_micros());
        Box::pin(async move {
            let mut view = AgendaView::default();
            for hosted in table.iter().flat_map(|table| owned(table)) {
                view.waiting.extend(waiting(&hosted, now));
                view.parked_count += hosted.shard.machine().agenda.parked();
                view.parked.extend(parked(&hosted).await);
            }
            view
        })
    }

    fn settle(&self, id: String, is_dropped: bool) -> BoxFuture<'static, Result<Option<bool>, store::Error>> {
        let table = self.shard_table();
        Box::pin(async move {
            let Some((hosted, key)) = table.and_then(|table| locate(&table, &id)) else { return Ok(None) };
            let rows = hosted.shard.agenda_rows(vec![key.into()]).await?;
            let Some((key, row)) = rows.into_iter().next() else { return Ok(None) };
            let done = match is_dropped {
                true => hosted.errands.discard(&key, &row),
                false => hosted.errands.again(&key, &row),
            };
            Ok(Some(match done {
                Some(done) => done.await == Ok(true),
                None => false,
            }))
        })
    }
}

/// The shard and the key of a parked message's id, if this node owns that shard.
fn locate(table: &ShardTable, id: &str) -> Option<(Arc<Replica>, Vec<u8>)> {
    let (shard, key) = id.split_once('-')?;
    let (shard, key) = (ShardId(shard.parse().ok()?), unhex(key).filter(|key| is_parked(key))?);
    Some((owned(table).find(|hosted| hosted.shard.id() == shard)?, key))
}

fn owned(table: &ShardTable) -> impl Iterator<Item = Arc<Replica>> + use<> {
    table.all().into_iter().filter(|hosted| hosted.group.term().is_some())
}

fn waiting(hosted: &Replica, now_micros: u64) -> Vec<WaitingView> {
    let machine = hosted.shard.machine();
    let waiting = machine.agenda.pending.iter().filter_map(|(to, pending)| {
        Some(WaitingView {
            shard: hosted.shard.id().0,
            to: to.0,
            seconds: now_micros.saturating_sub(pending.since_micros()?) / 1_000_000,
            messages: pending.messages(),
            bytes: pending.bytes(),
        })
    });
    waiting.collect()
}

async fn parked(hosted: &Replica) -> Vec<ParkedView> {
    let (mut shown, mut after) = (Vec::new(), Vec::new());
    while shown.len() < SHOWN_MAX {
        let rows = hosted.shard.agenda(Rows::parked(&after), SHOWN_MAX - shown.len()).await;
        let rows = rows.inspect_err(|error| tracing::error!(%error, "cannot read parked messages")).unwrap_or_default();
        let Some((last, _)) = rows.last() else { break };
        after = last.to_vec();
        let read = rows.iter().filter_map(|(key, row)| Some((key, Envelope::read(row)?)));
        shown.extend(read.map(|(key, envelope)| ParkedView {
            id: format!("{}-{}", hosted.shard.id(), hex(key)),
            message: envelope.id(),
            to: envelope.to,
            command: envelope.command,
        }));
    }
    shown
}

/// True if the shards that this node owns hold as many messages as they may.
pub(crate) fn is_full(table: &ShardTable, config: &ShardConfig) -> bool {
    owned(table).map(|hosted| hosted.shard.machine().agenda.bytes()).sum::<usize>() >= config.agenda_max.as_usize()
}

/// Stops new work that sends while any live node is full. Messages never wait for room, so a shard between clients and an absent
/// one would otherwise grow without bound.
pub(crate) fn apply_back_pressure(context: &NodeContext, is_full_here: bool) {
    let members = context.gossip.members().borrow().clone();
    let mut others = members.iter().filter(|member| member.node != context.identity.node);
    let is_congested = is_full_here || others.any(|member| member.suspected.is_none() && member.facts.agenda_is_full);
    for hosted in context.shard_table.all() {
        hosted.shard.machine().agenda.is_congested = is_congested;
    }
}

/// A sentence for `berth status`, if messages are held up.
pub(crate) fn notice(table: &ShardTable, config: &ShardConfig, now_micros: u64) -> Option<String> {
    let mut parts = Vec::new();
    if !config.agenda {
        parts.push("it runs no messages or timers, because shard.agenda is false".to_owned());
    }
    if is_full(table, config) {
        parts.push("shard.agenda_max is reached, so commands that send are refused".to_owned());
    }
    let waiting: Vec<_> = owned(table).flat_map(|hosted| waiting(&hosted, now_micros)).collect();
    let oldest = waiting.iter().max_by_key(|waiting| waiting.seconds);
    if let Some(WaitingView { to, seconds: seconds @ 1.., .. }) = oldest {
        let pending: usize = waiting.iter().map(|waiting| waiting.messages).sum();
        parts.push(format!("{pending} messages are pending, the oldest for {seconds} s, to shard {to}"));
    }
    let parked: usize = owned(table).map(|hosted| hosted.shard.machine().agenda.parked()).sum();
    if parked > 0 {
        parts.push(format!("{parked} messages cannot be handled by their receivers"));
    }
    (!parts.is_empty()).then(|| format!("{}: see /v1/agenda on its admin port", parts.join("; ")))
}

/// Age of the oldest message that an owner did not take, and the number of those that are set aside.
pub(crate) fn figures(table: &ShardTable, now_micros: u64) -> (f64, f64) {
    let oldest = owned(table).flat_map(|hosted| waiting(&hosted, now_micros)).map(|waiting| waiting.seconds).max();
    let parked: usize = owned(table).map(|hosted| hosted.shard.machine().agenda.parked()).sum();
    (oldest.unwrap_or(0) as f64, parked as f64)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    if !text.is_ascii() || !text.len().is_multiple_of(2) {
        return None;
    }
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).ok()).collect()
}
