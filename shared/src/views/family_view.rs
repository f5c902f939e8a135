//! Names a family that is too large or too busy for its shard. A split cannot help it, because one hash is never divided. Pure.

use std::fmt;

use crate::ids::ShardId;
use crate::key::EntityKey;

/// A family that the owner of its shard reports. Its text is a notice of that node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeavyFamily {
    pub root: EntityKey,
    pub shard: ShardId,
    pub excess: Excess,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Excess {
    /// The family alone has more than `limit_bytes`, the size at which a shard should split.
    Size { bytes: u64, limit_bytes: u64 },
    /// The shard cannot keep up, and the family has this share of its commands.
    Load { percent: u8 },
}

impl fmt::Display for HeavyFamily {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (root, shard) = (&self.root, self.shard.0);
        match self.excess {
            Excess::Size { bytes, limit_bytes } => write!(
                f,
                "the family {root} is too large: it has {} MiB on shard {shard}, which should split at {} MiB",
                bytes.div_ceil(1 << 20),
                limit_bytes >> 20
            )?,
            Excess::Load { percent } => write!(
                f,
                "the family {root} is too busy: it has {percent} % of the commands of shard {shard}, where commands wait"
            )?,
        }
        f.write_str(". No split divides a family, so consider a kind without a parent for that data")
    }
}
