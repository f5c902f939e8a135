//! Triggers, with which a plan reacts to the steps of a split. Plain values.

use berth_shared::ids::ShardId;
use berth_shared::seam::simulation::SplitStep;

/// Stands, in the actions of a trigger, for the node that has fired it.
pub const IT: &str = "it";
/// Stands there for the next running node after that one.
pub const ANOTHER: &str = "another";

/// Fires once, within a millisecond after a node reaches a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trigger {
    pub moment: Moment,
    /// A host or a role; `None` for any node.
    pub host: Option<String>,
    /// `None` for any shard.
    pub shard: Option<ShardId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A step in the split of the shard.
    Step(SplitStep),
    /// The shard was created by a split, and has its first owner. The run samples this, so it notices it up to 3 ms late.
    Elected,
}

impl Trigger {
    pub fn step(step: SplitStep) -> Self {
        Self { moment: Moment::Step(step), host: None, shard: None }
    }

    pub fn elected(shard: ShardId) -> Self {
        Self { moment: Moment::Elected, host: None, shard: Some(shard) }
    }

    /// Restricts the trigger to one host or role.
    #[must_use]
    pub fn by(self, host: &str) -> Self {
        Self { host: Some(host.to_owned()), ..self }
    }

    /// Restricts the trigger to one shard.
    #[must_use]
    pub fn of(self, shard: ShardId) -> Self {
        Self { shard: Some(shard), ..self }
    }

    pub fn fires(&self, moment: Moment, host: &str, shard: ShardId) -> bool {
        self.moment == moment
            && self.host.as_ref().is_none_or(|wanted| wanted == host)
            && self.shard.is_none_or(|wanted| wanted == shard)
    }
}
