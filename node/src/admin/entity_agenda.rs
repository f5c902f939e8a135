//! Finds the timer, the messages and the calls of one entity in the shards that this node owns. Most rows are not sorted by entity, so
//! this reads whole lanes, up to a limit.

use std::sync::Arc;

use berth_shared::key::EntityKey;
use berth_shared::views::agenda_view::{EntityAgenda, PendingState, PendingView, TimerView};
use berth_shared::views::cluster_view::time_of;
use bytes::Bytes;

use crate::health::messages::owned;
use crate::record::RowSort;
use crate::shard::messaging::agenda::{
    CallKey, Envelope, Rows, calls_of, entity_of, is_of_call, is_parked, number_of, read_due, timer,
};
use crate::shard::table::{Replica, ShardTable};
use crate::store;

/// Limit on the rows that one request reads of each lane, in all shards together.
const ROWS_MAX: usize = 20_000;
const PAGE_ROWS: usize = 1000;
/// Limit on the messages and calls in one answer.
const SHOWN_MAX: usize = 100;

struct Search {
    entity: EntityKey,
    found: EntityAgenda,
    /// Time of the entity's first row among the timers.
    timer_micros: Option<u64>,
}

pub(super) async fn survey(table: &ShardTable, entity: EntityKey) -> EntityAgenda {
    let mut shards: Vec<Arc<Replica>> = owned(table).collect();
    // The entity's own shard matters most, so it comes first.
    shards.sort_by_key(|hosted| !hosted.shard.holds(&entity));
    let mut search = Search { entity, found: EntityAgenda::default(), timer_micros: None };
    let mut rows_left = [ROWS_MAX; 5];
    for hosted in shards {
        match search.shard(&hosted, &mut rows_left).await {
            Ok(()) => search.found.parts.push(hosted.shard.part()),
            Err(error) => tracing::error!(%error, "cannot read the messages of an entity"),
        }
    }
    search.found
}

impl Search {
    async fn shard(&mut self, hosted: &Replica, rows_left: &mut [usize; 5]) -> Result<(), store::Error> {
        let is_own = hosted.shard.holds(&self.entity);
        let (has_parked, has_postponed) = {
            let agenda = &hosted.shard.machine().agenda;
            let postponed = agenda.postponed_tally().filter(|_| agenda.has_counted_postponed());
            (agenda.parked() > 0, postponed.is_none_or(|postponed| postponed.messages() > 0))
        };
        let due_micros = if is_own { self.due(hosted).await? } else { None };
        let [calls, parked, sent, backlogged, due] = rows_left;
        if is_own {
            self.lane(hosted, Rows { prefix: calls_of(&self.entity), after: Vec::new() }, calls).await?;
        }
        if has_parked {
            self.lane(hosted, Rows::parked(&[]), parked).await?;
        }
        self.lane(hosted, Rows::under(RowSort::Backlogged), backlogged).await?;
        self.lane(hosted, Rows::under(RowSort::Sent), sent).await?;
        if let Some(micros) = due_micros {
            let row = hosted.shard.agenda_rows(vec![timer(micros, &self.entity)]).await?;
            self.timer_micros = (!row.is_empty()).then_some(micros);
        }
        // A timer that was put off has another time than the state says.
        if has_postponed || (due_micros.is_some() && self.timer_micros.is_none()) {
            self.lane(hosted, Rows::due(), due).await?;
        }
        if let Some(due) = due_micros.and_then(time_of) {
            self.found.timer = Some(TimerView { due, next: self.timer_micros.and_then(time_of) });
        }
        Ok(())
    }

    /// The time for which the entity's state sets its timer, or its expiry if that is earlier.
    /// A kind that fails has none; the executor logs that.
    async fn due(&self, hosted: &Replica) -> Result<Option<u64>, store::Error> {
        let Some(kind) = hosted.shard.registry().get(self.entity.kind()).cloned() else { return Ok(None) };
        let resident = hosted.shard.load(vec![self.entity.clone()]).await?.remove(&self.entity);
        let state = resident.filter(|resident| resident.version > 0 && !resident.deleted).and_then(|of| of.state);
        // It may run a script.
        let due = move || {
            let state = state?;
            let due = kind.due(&state).ok().flatten().map(|(at, _)| at);
            Some(due.into_iter().chain(kind.expires_at(&state).ok().flatten()).min()?.as_micros())
        };
        Ok(hosted.shard.seams().spawner.blocking(due).await)
    }

    async fn lane(&mut self, hosted: &Replica, mut rows: Rows, rows_left: &mut usize) -> Result<(), store::Error> {
        loop {
            let page = hosted.shard.agenda(rows.clone(), PAGE_ROWS.min(*rows_left + 1)).await?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            rows.after = last.to_vec();
            page.iter().for_each(|(key, row)| self.row(key, row));
            let left = rows_left.checked_sub(page.len());
            *rows_left = left.unwrap_or(0);
            if left.is_none() {
                self.found.is_cut = true;
                return Ok(());
            }
        }
    }

    fn row(&mut self, key: &Bytes, row: &Bytes) {
        let Some(envelope) = Envelope::read(row) else {
            if row.is_empty() && entity_of(key).as_ref() == Some(&self.entity) {
                self.timer_micros = self.timer_micros.into_iter().chain(read_due(key)).min();
            }
            return;
        };
        if envelope.from != self.entity.as_str() && envelope.to != self.entity.as_str() {
            return;
        }
        if self.found.pending.len() == SHOWN_MAX {
            self.found.is_cut = true;
            return;
        }
        let call = CallKey::read(key);
        let (state, until_micros) = match (call, read_due(key)) {
            (Some(call), _) => (PendingState::Calling, Some(call.deadline_micros)),
            (_, Some(micros)) => (PendingState::Postponed, Some(micros)),
            _ if is_parked(key) => (PendingState::Parked, None),
            _ => (PendingState::Sent, None),
        };
        self.found.pending.push(PendingView {
            state,
            message: envelope.id(),
            is_answer: envelope.answers || (state == PendingState::Parked && is_of_call(key)),
            endpoint: call.map(|call| call.endpoint.to_owned()),
            since: number_of(key).and_then(|number| time_of(number.time_micros())),
            until: until_micros.and_then(time_of),
            from: envelope.from,
            to: envelope.to,
            command: envelope.command,
        });
    }
}
