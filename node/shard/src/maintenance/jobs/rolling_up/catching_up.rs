//! Counts events from their histories, if they were not counted when they were applied. That fills a new roll-up, and repeats
//! what an earlier owner has not saved.

use bytes::Bytes;

use berth_node_entity::erased::{Kind, State};
use berth_node_entity::rollups::Declared;
use berth_node_storage::record::is_tombstone;
use berth_node_storage::store::{self, Span, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::running;
use futures_util::future::try_join_all;

use super::Writer;
use crate::Shard;
use crate::maintenance::driver::Wait;
use crate::state::kinds::penalties::note_reading;
use crate::state::rollups::{Rest, Unsaved, keys};
use crate::state::summary;

/// Entities whose versions one step compares with their cursors.
const SEARCHED_MAX: usize = 1024;
/// Entities whose histories one step reads, and how many of them at the same time.
const ENTITIES_MAX: usize = 128;
const ENTITIES_AT_ONCE: usize = 8;
/// Events of one entity per step. The last command may add more.
const PAGE_EVENTS: usize = 512;

#[derive(Default)]
pub(super) struct CatchingUp {
    /// The last entity that had its turn.
    after: Option<EntityKey>,
}

impl CatchingUp {
    /// Returns true if there may be more to do.
    pub(super) async fn step(&mut self, writer: &Writer, id: u64) -> Result<bool, Wait> {
        let has_searched = search(writer, id).await?;
        let after = self.after.take();
        let behind = writer.counter(id, |counter| counter.behind_after(after.as_ref(), ENTITIES_MAX))?;
        for entities in behind.chunks(ENTITIES_AT_ONCE) {
            try_join_all(entities.iter().map(|key| catch_up(writer, id, key))).await?;
        }

        self.after = behind.last().cloned();
        Ok(has_searched || after.is_some() || self.after.is_some())
    }
}

/// Looks for entities that are behind, in the next page of the kind. Returns false if there is none to look at.
async fn search(writer: &Writer, id: u64) -> Result<bool, Wait> {
    let (kind, place) = writer.counter(id, |counter| (counter.kind, counter.search()))?;
    let Some(place) = place else { return Ok(false) };

    let shard = writer.shard();
    let span = Span { kind: kind.to_owned(), prefix: String::new() };
    let after = place.after.clone();
    let mut pages = shard.read_store(move |store, id| store.list_all(&span, &[(id, after)], SEARCHED_MAX)).await?;
    let page = pages.pop().unwrap_or_default();

    let listed = page.entities.iter().filter_map(|(id, version)| Some((EntityKey::new(kind, id).ok()?, *version)));
    let listed: Vec<(EntityKey, Version)> = listed.collect();
    let cursors = shard.rollup_cursors(listed.iter().map(|(key, _)| keys::cursor(id, key)).collect()).await?;
    let compared =
        listed.into_iter().zip(cursors).map(|((key, version), cursor)| (key, version, cursor.version)).collect();
    writer.counter(id, |counter| counter.note_searched(&place, compared, page.more_after))?;
    Ok(true)
}

async fn catch_up(writer: &Writer, id: u64, key: &EntityKey) -> Result<(), Wait> {
    let shard = writer.shard();
    let (_, declared) = writer.declared(id)?;
    let unsaved = writer.counter(id, |counter| counter.unsaved(key).map(|it| (it.version, it.cells.len())))?;
    let (base, cells) = match unsaved {
        Some(unsaved) => unsaved,
        None => (shard.rollup_cursors(vec![keys::cursor(id, key)]).await?.pop().unwrap_or_default().version, 0),
    };

    let read_micros = shard.time_micros();
    let (events, is_all) = whole_commands(&shard, key, base).await?;
    let times: Vec<(Version, u64)> = events.iter().map(|event| (event.version, event.time_micros)).collect();
    let kind = shard.registry().get(key.kind()).cloned().ok_or_else(|| Wait::Kind(key.kind().to_owned()))?;
    let state = match events.first() {
        Some(first) if declared.reads_state() && !first.is_beginning() => shard.fold_to(key, base).await?,
        _ => Some(kind.initial()),
    };

    let entity = key.clone();
    let count = move || {
        let _note = note_reading(&entity);
        let history = History { kind: &*kind, declared: &declared, id: entity.id() };
        running::within(&entity, || history.count(state?, events, Unsaved::after(base), cells))
    };
    let mut counted = shard.blocking(count).await;
    let is_erased = shard.may_have_erased_ancestor(key) && shard.has_erased_ancestor(key, None).await?;
    match &mut counted {
        Some(counted) if is_erased => counted.cells.clear(),
        Some(_) => {}
        None => {
            tracing::warn!(kind = key.kind(), shard = %shard.id(), "a roll-up cannot read the history of an entity");
        }
    }

    let reached = counted.as_ref().map_or(base, |counted| counted.version);
    let last_micros = times.last().map_or(0, |(_, time_micros)| *time_micros);
    let rest = match times.iter().find(|(version, _)| *version > reached) {
        Some((_, time_micros)) => Rest::From(*time_micros),
        None if is_all => Rest::NoneUntil(read_micros.max(last_micros)),
        None => Rest::From(last_micros),
    };
    writer.counter(id, |counter| counter.note_read(key, unsaved.map(|_| base), counted.as_ref(), rest))
}

/// Reads some events after the version `base`, up to the end of a command. Also returns whether the history ends with them.
async fn whole_commands(
    shard: &Shard,
    key: &EntityKey,
    base: Version,
) -> Result<(Vec<StoredEvent>, bool), store::Error> {
    let mut events: Vec<StoredEvent> = Vec::new();
    loop {
        let after = events.last().map_or(base, |last| last.version);
        let Some(page) = shard.events(key, after, PAGE_EVENTS).await? else { return Ok((events, true)) };
        events.extend(page.events);
        let Some(last_micros) = page.next.and(events.last()).map(|last| last.time_micros) else {
            return Ok((events, true));
        };

        // The events of one command have the same time.
        let whole = events.partition_point(|event| event.time_micros < last_micros);
        if whole > 0 {
            events.truncate(whole);
            return Ok((events, false));
        }
    }
}

/// The history of one entity, as one roll-up reads it.
struct History<'a> {
    kind: &'a dyn Kind,
    declared: &'a Declared,
    id: &'a str,
}

impl History<'_> {
    /// Counts the events that follow `state`, as far as there is room beside so many other cells. `None` if they cannot be read.
    fn count(
        &self,
        mut state: State,
        mut events: Vec<StoredEvent>,
        mut counted: Unsaved,
        cells: usize,
    ) -> Option<Unsaved> {
        for command in events.chunk_by_mut(|one, next| one.time_micros == next.time_micros) {
            let living = command.partition_point(|it| !is_tombstone(&it.event_type));
            state = self.replay(state, &command[..living])?;

            let mut group = None;
            for event in &mut *command {
                if counted.is_full_with(cells) {
                    return Some(counted);
                }
                // Only the data of a summary would need its state, and no roll-up reads that.
                if !event.is_beginning() && !event.is_undeletion() {
                    summary::upcast(self.kind, event).ok()?;
                }
                if group.is_none() && self.declared.counts(&event.event_type) {
                    // A past state is not migrated, so a migration regroups nothing.
                    let values = self.declared.group(self.kind, self.id, Some(&state))?;
                    group = Some(Declared::stored_group(values, &event.data));
                }
                counted.count(self.declared, event, group.as_ref().unwrap_or(&Bytes::new()));
            }
            state = self.replay(state, &command[living..])?;
        }
        Some(counted)
    }

    /// Folds the events, if groups need the state.
    fn replay(&self, state: State, events: &[StoredEvent]) -> Option<State> {
        if self.declared.reads_state() { summary::replay(self.kind, state, events).ok() } else { Some(state) }
    }
}
