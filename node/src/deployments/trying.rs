//! Tries a proposed deployment on single entities, to answer its [questions](super::questions). It writes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::release_view::Uses;

use super::questions::{Question, Tally};
use crate::entity::erased::{self, Kind, State};
use crate::entity::indexes::Indexes;
use crate::entity::script::{Host, Pace, ScriptKind};
use crate::entity::uniqueness::UniqueFields;
use crate::entity::{Registry, Timestamp};
use crate::rehearse::Dropped;
use crate::shard::Shard;
use crate::shard::executor::scripts::migration_step::{SLICE_BYTES, SLICE_EVENTS, Step, replayable};
use crate::store;

/// The entities that a node looks at for a question that does not need all of them.
const SAMPLE_SIZE: usize = 256;

type Counts = BTreeMap<String, Uses>;

/// One question about one kind, during one round.
pub(super) struct Search {
    pub(super) question: Question,
    serving: Arc<dyn Kind>,
    proposed: Arc<dyn Kind>,
    /// Those of the proposed kind.
    indexes: Option<Arc<Indexes>>,
    unique: Option<Arc<UniqueFields>>,
    serving_unique: Option<Arc<UniqueFields>>,
    looked_at: usize,
    has_found_harm: bool,
    /// No script starts after this time.
    until: BootInstant,
    seams: Seams,
}

/// The reason why an entity has no result.
pub(super) enum Stop {
    Failed(erased::Error),
    /// The time is over.
    Late,
    /// The node cannot read or run something now.
    Unfinished,
}

impl Search {
    pub(super) fn new(
        question: Question,
        kind: &str,
        [serving, proposed]: [&Registry; 2],
        until: BootInstant,
        seams: &Seams,
    ) -> Option<Self> {
        Some(Self {
            question,
            serving: serving.get(kind)?.clone(),
            proposed: proposed.get(kind)?.clone(),
            indexes: proposed.indexes(kind).cloned(),
            unique: proposed.unique_fields(kind).cloned(),
            serving_unique: serving.unique_fields(kind).cloned(),
            looked_at: 0,
            has_found_harm: false,
            until,
            seams: seams.clone(),
        })
    }

    pub(super) fn kind(&self) -> &'static str {
        self.proposed.name()
    }

    /// Its name in cursors, and that of the count which is partial if the search is.
    pub(super) fn name(&self) -> String {
        self.question.count(self.kind(), Tally::Harmed)
    }

    /// With the same state version, only unfinished passes have states to migrate.
    pub(super) fn concerns(&self, shard: &Shard) -> bool {
        self.question != Question::Migration
            || self.serving.state_version() != self.proposed.state_version()
            || shard.migrations().iter().any(|(kind, _)| kind == self.kind())
    }

    /// True if further entities cannot change whether the deployment needs consent.
    pub(super) fn has_enough(&self) -> bool {
        let is_settled = self.question == Question::Timers
            || (matches!(self.question, Question::FirstTimers | Question::Expiry) && self.has_found_harm);
        is_settled && self.looked_at >= SAMPLE_SIZE
    }

    /// Adds the entity to `counts`, unless it returns an error.
    pub(super) async fn try_entity(
        &mut self,
        shard: &Shard,
        (key, version): (&EntityKey, Version),
        state: State,
        counts: &mut Counts,
    ) -> Result<(), Stop> {
        self.looked_at += 1;
        let is_outdated = |kind: &Arc<dyn Kind>| kind.script().is_some_and(|script| script.is_outdated(&state));
        let (is_left_behind, needs_migration) = (is_outdated(&self.serving), is_outdated(&self.proposed));
        // Between them, these two compute the index rows of each entity once.
        if matches!((self.question, needs_migration), (Question::Migration, false) | (Question::Indexes, true)) {
            return Ok(());
        }

        match self.examine(shard, (key, version), state, counts).await {
            Ok(tally) => self.count(counts, tally, key.as_str()),
            Err(Stop::Failed(error)) if self.question == Question::Migration => {
                let tally = if is_left_behind { Tally::StillFailing } else { Tally::Harmed };
                self.count(counts, tally, &failure(key, &error));
            }
            Err(Stop::Failed(error))
                if matches!(self.question, Question::FirstTimers | Question::Timers | Question::Expiry)
                    && !needs_migration =>
            {
                self.count(counts, Tally::DueFails, &failure(key, &error));
            }
            // Its migration fails, which that question reports.
            Err(Stop::Failed(_)) => {}
            Err(stop) => return Err(stop),
        }
        Ok(())
    }

    /// Returns the entity's result, and adds it to the counts of single indexes and fields.
    async fn examine(
        &self,
        shard: &Shard,
        (key, version): (&EntityKey, Version),
        stored: State,
        counts: &mut Counts,
    ) -> Result<Tally, Stop> {
        let state = self.migrated(shard, (key, version), stored.clone()).await?;

        let members = match self.question {
            Question::FirstTimers | Question::Timers => return self.judge_timer(stored, state).await,
            Question::Expiry => return self.judge_expiry(stored, state).await,
            Question::Migration => {
                // The owner ends a migration by setting the entity's timer.
                self.due(state.clone()).await?;
                self.expiry(&self.proposed, state.clone()).await?;
                self.count_dropped(counts, key, &stored, &state);
                if self.rewrites_unique_value(key, &stored, &state) {
                    add(counts, self.question.count(self.kind(), Tally::Rewritten), key.as_str());
                }
                self.omitting(key, &state)
            }
            Question::Indexes => self.omitting(key, &state),
            Question::Unique => {
                let held = self.unique.iter().flat_map(|fields| fields.held(key, &state).unwrap_or_default());
                let is_new = |field: &&str| self.serving.unique().iter().all(|unique| unique.path() != *field);
                held.map(|(field, _)| field).filter(is_new).collect()
            }
            Question::Retiring => Vec::new(),
        };

        for member in members {
            add(counts, self.question.count_of_member(self.kind(), member), key.as_str());
        }
        Ok(Tally::Fine)
    }

    fn count_dropped(&self, counts: &mut Counts, key: &EntityKey, stored: &State, migrated: &State) {
        // The schema of a state that an earlier migration has left behind is not known.
        if self.serving.script().is_some_and(|script| script.is_outdated(stored)) {
            return;
        }

        let bytes = stored.script_json().map_or(0, |json| json.len());
        let find = || Dropped::between((&*self.serving, stored), (&*self.proposed, migrated));
        let Dropped { pointers, has_empty_field } = self.seams.spawner.in_place(bytes, find).unwrap_or_default();
        let tally = if has_empty_field { Tally::Misplaced } else { Tally::Dropped };
        for pointer in pointers {
            add(counts, self.question.count(self.kind(), tally) + pointer.as_str(), key.as_str());
        }
    }

    /// True if the migrated state has a new value in a field that is unique already.
    fn rewrites_unique_value(&self, key: &EntityKey, stored: &State, migrated: &State) -> bool {
        let Some((serving, proposed)) = self.serving_unique.as_ref().zip(self.unique.as_ref()) else { return false };
        let was_unique = |field: &str| self.serving.unique().iter().any(|unique| unique.path() == field);

        let before = serving.held(key, stored).unwrap_or_default();
        proposed.held(key, migrated).unwrap_or_default().iter().any(|held| was_unique(held.0) && !before.contains(held))
    }

    fn omitting(&self, key: &EntityKey, state: &State) -> Vec<&str> {
        let bytes = state.script_json().map_or(0, |json| json.len());
        let find = || self.indexes.as_ref().map(|indexes| indexes.omitting(key.id(), Some(state)));
        self.seams.spawner.in_place(bytes, find).unwrap_or_default()
    }

    async fn judge_timer(&self, stored: State, migrated: State) -> Result<Tally, Stop> {
        let now_micros = self.seams.clock.wall_micros();
        let is_overdue = |due: Option<Timestamp>| due.is_some_and(|at| at.as_micros() <= now_micros);
        if !is_overdue(self.due(migrated).await?) {
            return Ok(Tally::Fine);
        }

        // A deployment of an earlier release may have had the same `due`, without setting the timer.
        let has_rung = self.serving.script().is_some_and(|script| script.definition().renews_timers)
            && self.run(&self.serving, move |script| script.due_at(&stored)).await.is_ok_and(is_overdue);
        Ok(if has_rung { Tally::Fine } else { Tally::Harmed })
    }

    async fn judge_expiry(&self, stored: State, migrated: State) -> Result<Tally, Stop> {
        let now_micros = self.seams.clock.wall_micros();
        let has_come = |expiry: Option<Timestamp>| expiry.is_some_and(|at| at.as_micros() <= now_micros);
        if !has_come(self.expiry(&self.proposed, migrated).await?) {
            return Ok(Tally::Fine);
        }

        // The serving code may be about to delete it anyway.
        match self.expiry(&self.serving, stored).await {
            Ok(expiry) if has_come(expiry) => Ok(Tally::Fine),
            Ok(_) | Err(Stop::Failed(_)) => Ok(Tally::Harmed),
            Err(stop) => Err(stop),
        }
    }

    async fn expiry(&self, kind: &Arc<dyn Kind>, state: State) -> Result<Option<Timestamp>, Stop> {
        if kind.script().is_none_or(|script| !script.definition().has_expiry()) {
            return Ok(None);
        }
        self.run(kind, move |script| script.expires_at(&state)).await
    }

    async fn migrated(&self, shard: &Shard, entity: (&EntityKey, Version), state: State) -> Result<State, Stop> {
        Ok(match self.proposed.script().map(|script| Step::of(script, &state)) {
            Some(Step::Convert) => self.run(&self.proposed, move |script| script.migrate(&state)).await?.state,
            Some(Step::Replay) => {
                let replayed = self.replay(shard, entity).await?;
                self.run(&self.proposed, move |script| script.migrated(&state, replayed)).await?.state
            }
            Some(Step::Keep) | None => state,
        })
    }

    async fn due(&self, state: State) -> Result<Option<Timestamp>, Stop> {
        if self.proposed.script().is_none_or(|script| !script.definition().has_due()) {
            return Ok(None);
        }
        // Not `due_at`, which would leave the proposed code's time with a state that serves.
        Ok(self.run(&self.proposed, move |script| script.due(&state)).await?.map(|(at, _)| at))
    }

    async fn replay(&self, shard: &Shard, (key, version): (&EntityKey, Version)) -> Result<State, Stop> {
        let (mut state, mut folded) = (self.proposed.initial(), 0);
        while folded < version {
            let stored =
                shard.events_within(key, folded, SLICE_EVENTS, SLICE_BYTES).await?.ok_or(Stop::Unfinished)?.events;
            folded = stored.last().ok_or(Stop::Unfinished)?.version;
            state =
                self.run(&self.proposed, move |script| script.replay(&state, &replayable(script, &stored)?)).await?;
        }
        Ok(state)
    }

    /// Runs scripts as slow work, which leaves a worker to commands.
    async fn run<T: Send + 'static>(
        &self,
        kind: &Arc<dyn Kind>,
        work: impl FnOnce(&ScriptKind) -> Result<T, erased::Error> + Send + 'static,
    ) -> Result<T, Stop> {
        if self.seams.clock.now() > self.until {
            return Err(Stop::Late);
        }
        let kind = kind.clone();
        match self.seams.spawner.blocking(move || Host::measure(Pace::Slow, || kind.script().map(work)).0).await {
            Some(Ok(result)) => Ok(result),
            Some(Err(error)) if !error.is_passing() => Err(Stop::Failed(error)),
            _ => Err(Stop::Unfinished),
        }
    }

    pub(super) fn count(&mut self, counts: &mut Counts, tally: Tally, example: &str) {
        self.has_found_harm |= tally == Tally::Harmed;
        add(counts, self.question.count(self.kind(), tally), example);
    }
}

/// An example for a count of failures.
fn failure(key: &EntityKey, error: &erased::Error) -> String {
    match error {
        erased::Error::Script { failure, .. } => format!("{}: {failure}", key.as_str()),
        error => format!("{}: {error}", key.as_str()),
    }
}

fn add(counts: &mut Counts, name: String, example: &str) {
    let count = counts.entry(name).or_default();
    count.count += 1;
    count.example.get_or_insert_with(|| example.replace(char::is_control, " "));
}

impl From<store::Error> for Stop {
    fn from(error: store::Error) -> Self {
        tracing::error!(%error, "cannot read entities to try a deployment");
        Self::Unfinished
    }
}
