//! Drops the stored messages to erased entities and to all ids below them, which would keep their data and bring them back. Due rows are in
//! the order of time, so all must be read if the family has a postponed message. That happens here, where no command waits for it.
//!
//! Messages that an erased entity has sent stay. They were committed, and their receivers may count on them.

use std::collections::BTreeMap;

use berth_node_storage::record::{AgendaChange, Erasing, RowSort};
use berth_node_storage::store::Purpose;
use berth_shared::key::EntityKey;
use hashbrown::HashMap;

use super::Owner;
use crate::maintenance::driver::{AgreedClock, Job, Name, Next, Pace, Room, Wait};
use crate::messaging::dropping::drop_messages;
use crate::state::agenda::{Envelope, Erasure, Rows, entity_of, number_of, read_erasure};

/// Erasures that are worked off together.
const ERASURES_MAX: usize = 256;

/// Never returns.
pub(super) async fn run(owner: &Owner) {
    loop {
        owner.shard.machine().agenda.has_new_erasure = false;
        if owner.shard.agenda_page(Rows::erased(), 1).await.is_empty() {
            owner.shard.until_agenda(|agenda| agenda.has_new_erasure).await;
        } else {
            owner.pass(Name::Erasing, "", Erasures { owner: owner.clone() }).finish().await;
        }
    }
}

/// Works off the first rows of erasures, and removes them.
struct Erasures {
    owner: Owner,
}

impl Job for Erasures {
    type Cursor = ();

    fn room(&self) -> Room {
        Room::Log(Purpose::Removal)
    }

    fn pace(&self) -> Pace {
        Pace::Brisk
    }

    async fn step(&mut self, (): (), _: &AgreedClock) -> Result<Next<()>, Wait> {
        let rows = self.owner.shard.agenda(Rows::erased(), ERASURES_MAX).await?;
        let erased: HashMap<_, _> = rows.iter().filter_map(|(key, _)| read_erasure(key)).collect();
        if !self.drop_all_erased(&erased).await {
            return Err(Wait::Commit);
        }

        let settled = rows.into_iter().map(|(key, _)| AgendaChange { key, row: None }).collect();
        self.owner.change(settled).await.map(|()| Next::End)
    }
}

impl Erasures {
    /// Drops the messages that the erasures of these entities at these times cover. False if one may be left.
    async fn drop_all_erased(&self, erased: &HashMap<EntityKey, u64>) -> bool {
        let has_postponed = erased.keys().any(|entity| self.owner.shard.machine().agenda.may_have_postponed(entity));
        let mut sorts = RowSort::ALL.to_vec();
        sorts.retain(|sort| sort.erasing() == Erasing::Dropped && (has_postponed || *sort != RowSort::Postponed));
        // In this order, because a message may join a backlog meanwhile, and then be parked.
        sorts.sort_by_key(|sort| (*sort == RowSort::Parked, *sort == RowSort::Backlogged));

        for sort in sorts {
            if !self.drop_erased(sort, erased).await {
                return false;
            }
        }
        true
    }

    /// Does so for the messages of one sort.
    async fn drop_erased(&self, sort: RowSort, erased: &HashMap<EntityKey, u64>) -> bool {
        // A postponed message cannot have waited behind the erasing one.
        let needs_causes = sort != RowSort::Postponed;
        let is_empty = match sort {
            RowSort::Parked => self.owner.shard.machine().agenda.parked() == 0,
            RowSort::Backlogged => self.owner.shard.machine().agenda.backlogs.messages() == 0,
            _ => false,
        };
        if is_empty {
            return true;
        }
        let erasure = |(entity, micros): (&EntityKey, &u64)| {
            (entity.clone(), Erasure { entity: entity.clone(), time_micros: *micros, version: 0, cause: String::new() })
        };
        let mut erasures: BTreeMap<_, _> = erased.iter().map(erasure).collect();
        if needs_causes {
            for erasure in erasures.values_mut() {
                match self.owner.shard.last_erasure(&erasure.entity).await {
                    Ok(stored) => erasure.cause = stored.map_or_default(|stored| stored.cause),
                    Err(error) => {
                        tracing::warn!(shard = %self.owner.shard.id(), %error, "cannot read an erasure; it is tried again");
                        return false;
                    }
                }
            }
        }
        let is_dropped = |key: &[u8], row: &[u8]| {
            let mut covering = entity_of(key)?.lineage().filter_map(|key| erasures.get(&key)).peekable();
            covering.peek()?;
            let (envelope, number) = (Envelope::read(row)?, number_of(key)?);
            Some(covering.any(|erasure| erasure.drops(&envelope, number)))
        };
        drop_messages(&self.owner.shard, &self.owner.internal, Rows::under(sort), |key, row| {
            is_dropped(key, row) == Some(true)
        })
        .await
        .is_complete
    }
}
