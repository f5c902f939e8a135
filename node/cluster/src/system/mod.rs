//! The system shard: a group of its own, whose entities hold the plan and the cluster version. It starts on the founding members,
//! and is placed by the plan from then on. It runs on the same executor, journal and store as every other shard, but with a separate
//! registry, so that no client can name its kind.
//!
//! This file defines the plan's entity. `ask` sends commands to it from the leader of the group, and `follow` reads it from the local
//! replica. The first plan is made once, from the founding record. A later plan is adopted only if it directly follows the one
//! in force, so a planner that did not know that one is refused. Each command carries an idempotency key derived from its
//! content, whichever node sends it.

mod ask;
mod follow;
mod founding;
mod issuers;
#[cfg(test)]
pub(super) mod pair;
mod retention;
#[cfg(test)]
mod tests;
mod timelines;
mod version;

use berth_shared::key::EntityKey;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::bootstrap::InitRecord;
use super::plan::{MEMBERS_MAX, Plan};
use berth_node_entity::{Context, Decision, Entity, Registry, Rejection, Retention, registry};
use berth_node_storage::store;

pub use ask::{adopt, initialise, restore};
pub use follow::{applied_plan, first_plan, follow, stored_shards};
pub use founding::{Founding, Settings};
pub use issuers::claim_issuer;
pub use retention::remove_old_plans;
pub use timelines::{Timelines, applied_timelines, record_timelines};
pub use version::{applied_version, raise_version};

/// Id of the plan's entity.
const PLAN: &str = "plan";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error("the system shard cannot be read: {0}")]
    Unreadable(String),
    #[error("the first plan has been removed, because many others have followed it")]
    FirstPlanRemoved,
    #[error("the plan cannot be written as a command: {0}")]
    Unwritable(String),
    /// Not executed.
    #[error("too many commands wait for the system shard")]
    Busy,
    /// Not executed.
    #[error("refused: {0}")]
    Refused(String),
    /// The command may have been executed, or may still be.
    #[error("whether it was executed is not known")]
    Unknown,
}

/// Kind of the plan's entity. Its state is the plan.
#[derive(Clone, Copy, Debug)]
pub struct Cluster;

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Instruction {
    /// Makes the first plan from the founding record, and the settings of its members as far as they are known.
    Initialise {
        record: InitRecord,
        #[serde(default)]
        settings: Vec<Option<Settings>>,
    },
    /// Puts a plan in force if it is the next one.
    Adopt { plan: Plan, reason: String },
    /// Restores a plan that was in force, but is unknown to the system shard since it was recovered from a replica that lacked
    /// it. Members that follow that plan would not accept another one of its epoch.
    Restore { plan: Plan },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// The cluster has its first plan, stored as it was computed, so that later releases cannot compute a different one.
    Initialised { plan: Plan },
    /// The cluster has its next plan. `reason` is for people.
    Adopted { plan: Plan, reason: String },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the cluster has a plan already, of epoch {0}")]
    AlreadyInitialised(u64),
    #[error("a cluster begins with 1 to {MEMBERS_MAX} members, a shard and a replica")]
    Unusable,
    #[error("the cluster has no plan yet")]
    NotInitialised,
    #[error("the plan in force has epoch {in_force}, which {given} does not follow")]
    NotNext { in_force: u64, given: u64 },
    #[error("the plan names members that it does not have")]
    Unsound,
    #[error("the plan has fewer shards or replicas than the one in force, or is for another cluster")]
    OtherCluster,
}

impl Entity for Cluster {
    const KIND: &'static str = "cluster";
    const IS_BUILT_IN: bool = true;
    const RETENTION: Retention = Retention::Last(100);
    type State = Plan;
    type Command = Instruction;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, state: &Plan, command: &Instruction, _: &Context<'_>) -> Result<Decision<Event>, Refusal> {
        match command {
            Instruction::Initialise { record, settings } => {
                begin(state, record, settings).map(|plan| Event::Initialised { plan })
            }
            Instruction::Adopt { plan, reason } => {
                check_next(state, plan)?;
                Ok(Event::Adopted { plan: plan.clone(), reason: reason.clone() })
            }
            Instruction::Restore { plan } => {
                check_later(state, plan)?;
                Ok(Event::Adopted { plan: plan.clone(), reason: RESTORED.to_owned() })
            }
        }
        .map(Decision::event)
    }

    fn evolve(state: &mut Plan, event: &Event) {
        match event {
            Event::Initialised { plan } | Event::Adopted { plan, .. } => state.clone_from(plan),
        }
    }
}

fn begin(state: &Plan, record: &InitRecord, settings: &[Option<Settings>]) -> Result<Plan, Refusal> {
    if state.epoch > 0 {
        return Err(Refusal::AlreadyInitialised(state.epoch));
    }
    let counts = [record.members.len(), record.shards.into(), record.replicas.into()];
    if counts.contains(&0) || record.members.len() > MEMBERS_MAX {
        return Err(Refusal::Unusable);
    }
    Ok(Plan::first(&founding::candidates(record, settings), record.shards, record.replicas))
}

/// Recorded as the reason for a restored plan.
const RESTORED: &str = "the plan was restored from the members, because the recovered system shard did not have it";

fn check_next(state: &Plan, plan: &Plan) -> Result<(), Refusal> {
    if state.epoch > 0 && state.epoch.checked_add(1) != Some(plan.epoch) {
        return Err(Refusal::NotNext { in_force: state.epoch, given: plan.epoch });
    }
    check_later(state, plan)?;
    // A restored plan is exempt: members follow it already, whatever a recovered system shard has adopted meanwhile.
    if plan.replicas < state.replicas {
        return Err(Refusal::OtherCluster);
    }
    Ok(())
}

fn check_later(state: &Plan, plan: &Plan) -> Result<(), Refusal> {
    if state.epoch == 0 {
        return Err(Refusal::NotInitialised);
    }
    if plan.epoch <= state.epoch {
        return Err(Refusal::NotNext { in_force: state.epoch, given: plan.epoch });
    }
    if !plan.is_sound() {
        return Err(Refusal::Unsound);
    }
    if !plan.continues(state) {
        return Err(Refusal::OtherCluster);
    }
    Ok(())
}

impl Rejection for Refusal {
    fn code(&self) -> &'static str {
        match self {
            Self::AlreadyInitialised(_) => "already-initialised",
            Self::Unusable => "unusable",
            Self::NotInitialised => "not-initialised",
            Self::NotNext { .. } => "not-next",
            Self::Unsound => "unsound",
            Self::OtherCluster => "other-cluster",
        }
    }
}

/// Registry of the system shard, without the users' kinds.
pub fn registry() -> Result<Registry, registry::Error> {
    Registry::new().add(Cluster)?.add(version::Version)?.add(timelines::Archive)?.add(issuers::Issuer)
}

/// Key of the plan's entity.
fn plan_key() -> Result<EntityKey, Error> {
    EntityKey::new(Cluster::KIND, PLAN).map_err(|error| Error::Unreadable(error.to_string()))
}
