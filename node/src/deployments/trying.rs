//! Tries a proposed deployment on the entities of the shards that this node owns, to answer its [questions](super::questions). It
//! writes nothing. All questions and shards take turns, so that a time-out leaves none out.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::release_view::{FoundUses, Trial, Uses};

use super::Deployments;
use super::questions::{Question, Tally};
use super::uses::TIME_MAX;
use crate::entity::Timestamp;
use crate::entity::erased::{self, Kind, State};
use crate::entity::script::{Deployment, Host, Pace, ScriptKind};
use crate::health::messages::owned;
use crate::shard::Shard;
use crate::shard::executor::scripts::migration_step::{SLICE_BYTES, SLICE_EVENTS, Step, replayable};
use crate::store;

/// The entities that a node looks at for one question, unless that needs all of them.
const SAMPLE_SIZE: usize = 256;
/// Entities per turn.
const PAGE_ROWS: usize = 16;

/// One question about one kind.
struct Search<'a> {
    question: Question,
    serving: Arc<dyn Kind>,
    proposed: Arc<dyn Kind>,
    /// The shards that have entities left, each with the id after which it continues.
    shards: VecDeque<(Arc<Shard>, String)>,
    looked_at: usize,
    counts: BTreeMap<String, Uses>,
    until: BootInstant,
    seams: &'a Seams,
}

/// The reason why an entity has no result.
enum Stop {
    Failed(erased::Error),
    /// The time is over, or the node cannot read or run something now.
    Unfinished,
}

impl Deployments {
    pub(super) async fn try_out(&self, Trial { deployment, counts }: Trial) -> FoundUses {
        let (until, program) = (self.seams.clock.now() + TIME_MAX, self.program.clone());
        let load = move || {
            let own = &program.own().registry;
            let rust = own.without(|kind| own.is_example(kind));
            rust.with_deployment(&Deployment::decode(&deployment).ok()?, program.host()).ok()
        };
        // Without parts, the answer says that no shard was searched.
        let Some(proposed) = self.seams.spawner.blocking(load).await else { return FoundUses::default() };
        let shards: Vec<_> = owned(&self.links.shard_table).map(|hosted| hosted.shard.clone()).collect();
        let mut found = FoundUses { parts: shards.iter().map(|shard| shard.part()).collect(), uses: BTreeMap::new() };
        let (serving, mut searches) = (self.program.newest().registry.clone(), VecDeque::new());
        for (serving, proposed) in proposed.iter().filter_map(|kind| Some((serving.get(kind.name())?, kind))) {
            let is_asked = |question: &Question| counts.contains(&question.count(proposed.name(), Tally::Harmed));
            for question in Question::ALL.into_iter().filter(is_asked) {
                // With the same version, only unfinished passes have states to migrate.
                let is_repair = question == Question::Migration && serving.state_version() == proposed.state_version();
                let is_concerned = |shard: &&Arc<Shard>| {
                    !is_repair || shard.migrations().iter().any(|(kind, _)| kind == proposed.name())
                };
                searches.push_back(Search {
                    question,
                    serving: serving.clone(),
                    proposed: proposed.clone(),
                    shards: shards.iter().filter(is_concerned).map(|shard| (shard.clone(), String::new())).collect(),
                    looked_at: 0,
                    counts: BTreeMap::new(),
                    until,
                    seams: &self.seams,
                });
            }
        }
        while let Some(mut search) = searches.pop_front() {
            match search.take_turn().await {
                Ok(true) => searches.push_back(search),
                ended => {
                    search.count_of(Tally::Harmed).is_partial = ended.is_err();
                    found.uses.extend(search.counts);
                }
            }
        }
        found
    }
}

impl Search<'_> {
    /// Looks at one page of the next shard. Returns false if the question is answered.
    async fn take_turn(&mut self) -> Result<bool, Stop> {
        let needs_all = self.question == Question::FirstTimers && self.count_of(Tally::Harmed).count == 0;
        let next = self.shards.pop_front().filter(|_| needs_all || self.looked_at < SAMPLE_SIZE);
        let Some((shard, after)) = next else { return Ok(false) };
        self.check_time()?;
        let more_after = if self.question == Question::Retiring {
            let (keys, more_after) = shard.reusable_ids(self.proposed.name(), after).await?;
            keys.iter().for_each(|key| self.count(Tally::Harmed, key.as_str()));
            more_after
        } else {
            let (keys, more_after) = shard.list_after(self.proposed.name(), after, PAGE_ROWS).await?;
            let mut loaded = shard.load(keys.clone()).await?;
            for key in keys {
                let resident = loaded.remove(&key).filter(|resident| resident.version > 0 && !resident.deleted);
                let Some((state, version)) = resident.and_then(|it| Some((it.state?, it.version))) else { continue };
                self.looked_at += 1;
                self.try_entity(&shard, (&key, version), state).await?;
            }
            more_after
        };
        self.shards.extend(more_after.map(|after| (shard, after)));
        Ok(true)
    }

    async fn try_entity(
        &mut self,
        shard: &Shard,
        (key, version): (&EntityKey, Version),
        state: State,
    ) -> Result<(), Stop> {
        let is_outdated = |kind: &Arc<dyn Kind>| kind.script().is_some_and(|script| script.is_outdated(&state));
        let (is_migration, is_left_behind) = (self.question == Question::Migration, is_outdated(&self.serving));
        if is_migration && !is_outdated(&self.proposed) {
            return Ok(());
        }
        let now_micros = self.seams.clock.wall_micros();
        let is_overdue = |due: Option<Timestamp>| due.is_some_and(|at| at.as_micros() <= now_micros);
        match self.due_after_migration(shard, (key, version), state.clone()).await {
            Ok(due) if !is_migration && is_overdue(due) => {
                // A deployment of an earlier release may have had the same `due`, without setting the timer.
                let has_rung = self.serving.script().is_some_and(|script| script.definition().renews_timers)
                    && self.run(&self.serving, move |script| script.due_at(&state)).await.is_ok_and(is_overdue);
                self.count(if has_rung { Tally::Fine } else { Tally::Harmed }, key.as_str());
            }
            Ok(_) => self.count(Tally::Fine, key.as_str()),
            Err(Stop::Failed(error)) if is_migration => {
                let cause = match error {
                    erased::Error::Script { failure, .. } => failure.to_string(),
                    error => error.to_string(),
                };
                let tally = if is_left_behind { Tally::StillFailing } else { Tally::Harmed };
                self.count(tally, &format!("{}: {cause}", key.as_str()));
            }
            // It gets no timer.
            Err(Stop::Failed(_)) => {}
            Err(Stop::Unfinished) => return Err(Stop::Unfinished),
        }
        Ok(())
    }

    /// Does all that the owner does to migrate an entity, which ends with its timer.
    async fn due_after_migration(
        &self,
        shard: &Shard,
        entity: (&EntityKey, Version),
        state: State,
    ) -> Result<Option<Timestamp>, Stop> {
        let state = match self.proposed.script().map(|script| Step::of(script, &state)) {
            Some(Step::Convert) => self.run(&self.proposed, move |script| script.migrate(&state)).await?.state,
            Some(Step::Replay) => {
                let replayed = self.replay(shard, entity).await?;
                self.run(&self.proposed, move |script| script.migrated(&state, replayed)).await?.state
            }
            Some(Step::Keep) | None => state,
        };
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
        self.check_time()?;
        let kind = kind.clone();
        match self.seams.spawner.blocking(move || Host::measure(Pace::Slow, || kind.script().map(work)).0).await {
            Some(Ok(result)) => Ok(result),
            Some(Err(error)) if !error.is_passing() => Err(Stop::Failed(error)),
            _ => Err(Stop::Unfinished),
        }
    }

    fn check_time(&self) -> Result<(), Stop> {
        if self.seams.clock.now() > self.until { Err(Stop::Unfinished) } else { Ok(()) }
    }

    fn count(&mut self, tally: Tally, example: &str) {
        let count = self.count_of(tally);
        count.count += 1;
        count.example.get_or_insert_with(|| example.replace(char::is_control, " "));
    }

    fn count_of(&mut self, tally: Tally) -> &mut Uses {
        self.counts.entry(self.question.count(self.proposed.name(), tally)).or_default()
    }
}

impl From<store::Error> for Stop {
    fn from(error: store::Error) -> Self {
        tracing::error!(%error, "cannot read entities to try a deployment");
        Self::Unfinished
    }
}
