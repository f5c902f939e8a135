//! Counts the messages, timers and calls that name commands which a deployment takes away or makes stricter. No row is sorted by
//! command, so this reads whole lanes of the shards that this node owns, up to a limit.

use std::collections::HashSet;
use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::release_view::{FoundUses, Uses};

use super::Deployments;
use crate::entity::script::ScriptCommand;
use crate::health::messages::owned;
use crate::record::RowSort;
use crate::shard::Shard;
use crate::shard::messaging::agenda::{Envelope, Rows, entity_of};
use crate::store;

/// After the name of a command, this asks only for the uses whose body is stored. A timer gets its body from the deployed code.
pub(super) const BODIES: &str = "/bodies";
/// In the place of a command, this asks for the messages and results for all commands of a kind.
pub(super) const ALL_BODIES: &str = "*/bodies";

/// Limits on one search. Each timer costs the load of an entity and a script.
const ROWS_MAX: usize = 500_000;
const TIMERS_MAX: usize = 5000;
pub(super) const TIME_MAX: Duration = Duration::from_secs(5);
const PAGE_ROWS: usize = 250;

struct Search<'a> {
    found: FoundUses,
    /// The messages that were counted. One that has arrived is still filed with its sender for a moment.
    counted: HashSet<String>,
    rows_left: usize,
    timers_left: usize,
    until: BootInstant,
    seams: &'a Seams,
}

impl Deployments {
    /// `commands` are named as `kind/command`, which [`BODIES`] may follow.
    pub(super) async fn uses(&self, commands: Vec<String>) -> FoundUses {
        let uses = commands.into_iter().map(|command| (command, Uses::default())).collect();
        let (found, until) = (FoundUses { parts: Vec::new(), uses }, self.seams.clock.now() + TIME_MAX);
        let mut search = Search {
            found,
            counted: HashSet::new(),
            rows_left: ROWS_MAX,
            timers_left: TIMERS_MAX,
            until,
            seams: &self.seams,
        };
        let shards: Vec<_> = owned(&self.links.shard_table).collect();
        for hosted in shards {
            match search.shard(&hosted.shard).await {
                Ok(true) => search.found.parts.push(hosted.shard.part()),
                Ok(false) => break,
                Err(error) => tracing::error!(%error, "cannot read the messages of a shard"),
            }
        }
        search.found
    }
}

impl Search<'_> {
    /// Returns false if a limit has ended the search.
    async fn shard(&mut self, shard: &Shard) -> Result<bool, store::Error> {
        // Postponed messages are stored among the timers, of which there may be millions.
        let wants_timers = self.found.uses.keys().any(|name| name.matches('/').count() == 1);
        let due = (wants_timers || shard.machine().agenda.may_have_any_postponed()).then_some(RowSort::Timer);

        let sorts = [RowSort::Sent, RowSort::Call, RowSort::Backlogged, RowSort::Parked].into_iter().chain(due);
        for mut rows in sorts.map(Rows::under) {
            loop {
                let page = shard.agenda(rows.clone(), PAGE_ROWS).await?;
                let Some((last, _)) = page.last() else { break };
                if self.rows_left < page.len() || self.seams.clock.now() > self.until {
                    return Ok(false);
                }
                (rows.after, self.rows_left) = (last.to_vec(), self.rows_left - page.len());
                page.iter().filter_map(|(_, row)| Envelope::read(row)).for_each(|envelope| self.message(&envelope));
                let timers = page
                    .iter()
                    .filter(|(key, _)| RowSort::of(key) == RowSort::Timer)
                    .filter_map(|(key, _)| entity_of(key));
                self.timers(shard, timers.collect()).await?;
            }
        }
        Ok(true)
    }

    fn message(&mut self, envelope: &Envelope) {
        let answer = envelope.answer.as_ref().map(|answer| (&envelope.from, answer));
        // A call without an answer has no command.
        let own = Some((&envelope.to, &envelope.command)).filter(|(_, command)| !command.is_empty());
        for (entity, command) in answer.into_iter().chain(own) {
            for asked in [command.clone(), format!("{command}{BODIES}"), ALL_BODIES.to_owned()] {
                if self.found.uses.contains_key(&name_of(entity, &asked))
                    && self.counted.insert(format!("{} {asked}", envelope.id()))
                {
                    self.count(entity, &asked);
                }
            }
        }
    }

    /// A timer's row has only its time, so the deployed code must name the command.
    async fn timers(&mut self, shard: &Shard, mut entities: Vec<EntityKey>) -> Result<(), store::Error> {
        entities.retain(|entity| self.of_kind(entity.kind()).next().is_some());
        for skipped in entities.split_off(entities.len().min(self.timers_left)) {
            self.of_kind(skipped.kind()).for_each(|uses| uses.is_partial = true);
        }
        self.timers_left -= entities.len();
        while !entities.is_empty() {
            let (loaded, registry) = (shard.load_some(&mut entities).await?, shard.registry());
            let named = self.seams.spawner.blocking(move || {
                let named = loaded.into_iter().filter_map(|(entity, resident)| {
                    let state = resident.state.filter(|_| resident.version > 0 && !resident.deleted)?;
                    let (_, command) = registry.get(entity.kind())?.due(&state).ok()??;
                    Some((entity, ScriptCommand::of(&command)?.name))
                });
                named.collect::<Vec<_>>()
            });
            named.await.into_iter().for_each(|(entity, command)| self.count(entity.as_str(), command));
        }
        Ok(())
    }

    /// The counts that the timers of a kind can add to.
    fn of_kind<'a>(&'a mut self, kind: &'a str) -> impl Iterator<Item = &'a mut Uses> {
        let all = self.found.uses.iter_mut().filter(|(name, _)| name.matches('/').count() == 1);
        all.filter(move |(name, _)| name.split_once('/').is_some_and(|(of, _)| of == kind)).map(|(_, uses)| uses)
    }

    fn count(&mut self, entity: &str, command: &str) {
        if let Some(uses) = self.found.uses.get_mut(&name_of(entity, command)) {
            uses.add(Uses { count: 1, example: Some(entity.to_owned()), is_partial: false });
        }
    }
}

fn name_of(entity: &str, command: &str) -> String {
    format!("{}/{command}", entity.split_once('/').map_or(entity, |(kind, _)| kind))
}
