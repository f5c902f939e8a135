//! One round of a trial: walks through the entities of the shards that this node owns, and has each [tried](super::trying).
//! All questions and shards take turns, so that a time-out leaves none out.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::BootInstant;
use berth_shared::views::release_view::{FoundUses, Trial};
use berth_shared::views::trial_view::{Advance, Cursor, Position};

use super::Deployments;
use super::questions::{Question, Tally};
use super::trying::{Search, Stop};
use super::uses::TIME_MAX;
use crate::entity::script::Deployment;
use crate::health::messages::owned;
use crate::shard::Shard;
use crate::shard::kinds::ConfiguredIndex;

/// Entities per turn.
const PAGE_ROWS: usize = 16;
/// Entities that a turn counts for the progress bar.
const COUNTED_ROWS: usize = 2048;
/// Time that the last entity of a round may take beyond its end. One that needs more is left out, because it might not
/// fit into any round.
const OVERTIME: Duration = Duration::from_secs(10);

/// One search in one shard.
struct Walk {
    shard: Arc<Shard>,
    /// The places of the search, and of the shard's results.
    search: usize,
    advance: usize,
    position: Position,
}

impl Deployments {
    /// For a caller who waits for only one round.
    pub(super) async fn try_out(&self, trial: Trial) -> FoundUses {
        let first = owned(&self.links.shard_table).map(|hosted| Cursor { part: hosted.shard.part(), searches: None });
        let cursors: Vec<_> = first.collect();

        let mut found = FoundUses::default();
        for Advance { cursor, uses, .. } in self.round(trial, &cursors, Duration::ZERO).await {
            found.parts.push(cursor.part);
            uses.into_iter().for_each(|(name, uses)| found.uses.entry(name).or_default().add(uses));
            for (unfinished, _) in cursor.searches.into_iter().flatten() {
                found.uses.entry(unfinished).or_default().is_partial = true;
            }
        }
        found
    }

    pub(super) async fn continue_trial(&self, trial: Trial, cursors: &[Cursor]) -> Vec<Advance> {
        self.round(trial, cursors, OVERTIME).await
    }

    async fn round(&self, trial: Trial, cursors: &[Cursor], overtime: Duration) -> Vec<Advance> {
        let until = self.seams.clock.now() + TIME_MAX;
        let Some(searches) = self.searches(trial, until + overtime).await else { return Vec::new() };

        let (mut shards, mut advances, mut walks) = (Vec::new(), Vec::new(), VecDeque::new());
        for shard in owned(&self.links.shard_table).map(|hosted| hosted.shard.clone()) {
            let part = shard.part();
            let Some(cursor) = cursors.iter().find(|cursor| cursor.part.covers(part)) else { continue };
            for (place, search) in searches.iter().enumerate() {
                let position = match &cursor.searches {
                    Some(unfinished) => unfinished.get(&search.name()).cloned(),
                    None => {
                        search.concerns(&shard).then(|| Position { tried: String::new(), counted: Some(String::new()) })
                    }
                };
                let (shard, advance) = (shard.clone(), advances.len());
                walks.extend(position.map(|position| Walk { shard, search: place, advance, position }));
            }

            let cursor = Cursor { part, searches: Some(BTreeMap::new()) };
            advances.push(Advance { cursor, tried: 0, counted: 0, uses: BTreeMap::new() });
            shards.push(shard);
        }

        while let Some(mut walk) = walks.pop_front() {
            let search = &searches[walk.search];
            let advance = &mut advances[walk.advance];
            match walk.take_turn(search, advance, until).await {
                Ok(true) => walks.push_back(walk),
                Ok(false) => {}
                Err(_) => drop(advance.cursor.searches.get_or_insert_default().insert(search.name(), walk.position)),
            }
        }

        // A replica that has split or was removed meanwhile has not listed all entities of its part.
        let is_whole =
            |shard: &Shard, advance: &Advance| shard.part() == advance.cursor.part && !shard.waiting().is_closed();
        shards
            .iter()
            .zip(advances)
            .filter(|(shard, advance)| is_whole(shard, advance))
            .map(|(_, advance)| advance)
            .collect()
    }

    /// `None` if this node cannot load the deployment.
    async fn searches(&self, Trial { deployment, counts }: Trial, until: BootInstant) -> Option<Vec<Search>> {
        let program = self.program.clone();
        let load = move || {
            let own = &program.own().registry;
            let rust = own.without(|kind| own.is_example(kind));
            let mut kinds = rust.with_deployment(&Deployment::decode(&deployment).ok()?, program.host()).ok()?;
            // A migration may keep the fields of these too.
            for ConfiguredIndex { kind, on, with } in program.indexes() {
                kinds = kinds.clone().add_index(kind, on.clone(), with.clone()).unwrap_or(kinds);
            }
            Some(kinds)
        };
        let proposed = self.seams.spawner.blocking(load).await?;

        let (serving, mut searches) = (self.program.newest().registry.clone(), Vec::new());
        for kind in proposed.iter().map(|kind| kind.name()) {
            for question in Question::ALL.into_iter().filter(|it| counts.contains(&it.count(kind, Tally::Harmed))) {
                searches.extend(Search::new(question, kind, [&serving, &proposed], until, &self.seams));
            }
        }
        Some(searches)
    }
}

impl Walk {
    /// Looks at one page, and begins no entity after `until`. Returns false if there is nothing left to do.
    async fn take_turn(&mut self, search: &Search, advance: &mut Advance, until: BootInstant) -> Result<bool, Stop> {
        let (Self { shard, position, .. }, kind) = (self, search.kind());
        let check_time = || if shard.seams().clock.now() > until { Err(Stop::Late) } else { Ok(()) };
        check_time()?;

        // This question is about deleted entities, which need no script.
        if search.question == Question::Retiring {
            let (keys, more_after) = shard.reusable_ids(kind, position.tried.clone()).await?;
            keys.iter().for_each(|key| search.count(&mut advance.uses, Tally::Harmed, key.as_str()));
            return Ok(more_after.map(|after| position.tried = after).is_some());
        }

        if search.question == Question::Undeletion {
            let page = shard.deleted_after(kind, position.tried.clone()).await?;
            for (key, tombstone) in page.entities {
                check_time()?;
                match search.try_deleted(shard, (&key, tombstone), &mut advance.uses).await {
                    Err(Stop::Late) => advance.uses.entry(search.name()).or_default().is_partial = true,
                    tried => tried?,
                }
                key.id().clone_into(&mut position.tried);
            }
            return Ok(page.more_after.map(|after| position.tried = after).is_some());
        }

        if let Some(after) = position.counted.clone() {
            let (keys, more_after) = shard.list_after(kind, after, COUNTED_ROWS).await?;
            (advance.counted, position.counted) = (advance.counted + keys.len() as u64, more_after);
        }

        let (keys, more_after) = shard.list_after(kind, position.tried.clone(), PAGE_ROWS).await?;
        let mut loaded = shard.load(keys.clone()).await?;
        for key in keys {
            check_time()?;
            let resident = loaded.remove(&key).filter(|resident| resident.version > 0 && !resident.deleted);
            if let Some((state, version)) = resident.and_then(|it| Some((it.state?, it.version))) {
                match search.try_entity(shard, (&key, version), state, &mut advance.uses).await {
                    Err(Stop::Late) => advance.uses.entry(search.name()).or_default().is_partial = true,
                    tried => tried?,
                }
            }
            key.id().clone_into(&mut position.tried);
            advance.tried += 1;
        }
        Ok(more_after.map(|after| position.tried = after).is_some())
    }
}
