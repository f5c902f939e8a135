//! The log entry that splits a shard, and its fields in a batch. Pure.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use berth_shared::ids::ShardId;
use berth_shared::part::Part;

use super::Error;

/// Ends a part, and divides its keys among its descendants at a higher count. The shard keeps the lowest of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Split {
    /// The shard time with which all halves begin, in microseconds since 1970.
    pub time_micros: u64,
    /// The part that splits.
    pub part: Part,
    /// The new count. Only a recovery or a restore more than doubles it.
    pub count: u16,
    /// The new shards to create, ascending. The keys of the other descendants are dropped.
    pub create: Vec<ShardId>,
}

/// Size of the fields before the ids of the new shards.
const FIXED_BYTES: usize = 18;

impl Split {
    /// One doubling, which creates the upper half. `None` at the limit on shards.
    pub fn doubling(part: Part, time_micros: u64) -> Option<Self> {
        let [_, upper] = part.halves()?;
        Some(Self { time_micros, part, count: upper.count(), create: vec![upper.shard()] })
    }

    /// The part that the shard is afterwards. `None` if the cluster cannot have the new count.
    pub fn lower(&self) -> Option<Part> {
        Part::new(self.part.founded(), self.count, self.part.shard())
    }

    /// The parts of the shards to create.
    pub fn uppers(&self) -> impl Iterator<Item = Part> {
        self.create.iter().filter_map(|shard| Part::new(self.part.founded(), self.count, *shard))
    }

    /// True if the count grows to one that the cluster can have, and the shards to create are distinct new descendants.
    pub fn is_valid(&self) -> bool {
        let is_new = |upper: &Part| self.part.covers(*upper) && upper.shard() != self.part.shard();
        self.count > self.part.count()
            && self.lower().is_some()
            && self.create.is_sorted_by(|one, next| one < next)
            && self.uppers().filter(is_new).count() == self.create.len()
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.time_micros);
        let part = self.part;
        let fixed = [part.founded(), part.count(), part.shard().0, self.count, self.create.len() as u16];
        for number in fixed.into_iter().chain(self.create.iter().map(|shard| shard.0)) {
            out.put_u16_le(number);
        }
    }

    pub(super) fn decode(input: &mut Bytes) -> Result<Self, Error> {
        if input.len() < FIXED_BYTES {
            return Err(Error::Short("a split"));
        }
        let time_micros = input.get_u64_le();
        let part = Part::new(input.get_u16_le(), input.get_u16_le(), ShardId(input.get_u16_le()));
        let part = part.ok_or(Error::Field("the part that splits"))?;
        let (count, created) = (input.get_u16_le(), usize::from(input.get_u16_le()));
        if input.len() < 2 * created {
            return Err(Error::Short("the shards to create"));
        }
        let create = (0..created).map(|_| ShardId(input.get_u16_le())).collect();
        Some(Self { time_micros, part, count, create }).filter(Self::is_valid).ok_or(Error::Field("a split"))
    }
}
