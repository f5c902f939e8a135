//! How far a shard has come with the messages of others, and rule M1, which decides whether a message is the next one.
//!
//! Messages are numbered per pair of parts. When the receiver splits, both halves keep all numbers. When the sender splits, both
//! halves continue from the number of their parent.

use std::collections::BTreeMap;

use berth_node_storage::record::{MessageNumber, Received};
use berth_shared::part::{self, Part, PartId};
use berth_shared::planted::{self, Bug};

/// The number of the last message from each sending part.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReceivedNumbers(BTreeMap<PartId, MessageNumber>);

impl ReceivedNumbers {
    pub fn insert(&mut self, from: PartId, number: MessageNumber) {
        self.0.insert(from, number);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number up to which all messages of the entities in `from` have arrived, whether `from` or an ancestor delivered them.
    pub fn last(&self, from: Part) -> MessageNumber {
        self.highest(from.lineage())
    }

    /// True if the message may be applied (rule M1), in a cluster that was founded with `founded` shards.
    pub fn is_next(&self, Received { from, previous, number }: Received, founded: u16) -> bool {
        Part::of_id(founded, from).is_some_and(|from| previous == self.last(from) && !self.is_overtaken(from, number))
    }

    /// True if a descendant of `from` has come as far as `number`. A deposed owner may still deliver for a part that has split,
    /// and the half with the sender may have delivered the same message.
    pub fn is_overtaken(&self, from: Part, number: MessageNumber) -> bool {
        let Some((highest, _)) = self.0.last_key_value() else { return false };
        let descendants = overlapping(from, *highest).filter(|part| part.count() > from.count());
        self.highest(descendants) >= number && !planted::is(Bug::AcceptLateParentDelivery)
    }

    fn highest(&self, parts: impl Iterator<Item = Part>) -> MessageNumber {
        parts.filter_map(|part| self.0.get(&part.id()).copied()).max().unwrap_or_default()
    }
}

impl FromIterator<(PartId, MessageNumber)> for ReceivedNumbers {
    fn from_iter<I: IntoIterator<Item = (PartId, MessageNumber)>>(numbers: I) -> Self {
        Self(numbers.into_iter().collect())
    }
}

/// The parts that have keys in common with `part`, from the founding up to the count of the part `highest`.
pub(crate) fn overlapping(part: Part, highest: PartId) -> impl Iterator<Item = Part> {
    let counts = part::counts(part.founded()).take_while(move |count| count - part.founded() <= highest.0);
    counts.flat_map(move |count| part.at(count))
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::ShardId;

    use super::*;

    const FOUNDED: u16 = 3;

    fn part(shard: u16, count: u16) -> Part {
        Part::new(FOUNDED, count, ShardId(shard)).unwrap()
    }

    /// Applies the message if it is the next one, and returns whether it was.
    fn offer(numbers: &mut ReceivedNumbers, from: Part, previous: u128, number: u128) -> bool {
        let received = Received { from: from.id(), previous: MessageNumber(previous), number: MessageNumber(number) };
        let is_next = numbers.is_next(received, FOUNDED);
        if is_next {
            numbers.insert(received.from, received.number);
        }
        is_next
    }

    #[test]
    fn descendants_continue_from_the_number_of_their_ancestors() {
        let numbers = &mut ReceivedNumbers::default();
        assert!(offer(numbers, part(1, 3), 0, 5));
        assert!(!offer(numbers, part(4, 6), 0, 5), "its parent has delivered that");
        assert!(offer(numbers, part(4, 6), 5, 8));
        let last = [part(1, 6), part(7, 12), part(4, 12), part(10, 12), part(2, 6)].map(|part| numbers.last(part).0);
        assert_eq!(last, [5, 5, 8, 8, 0]);
    }

    #[test]
    fn an_ancestor_cannot_repeat_the_message_of_a_descendant() {
        let numbers = &mut ReceivedNumbers::default();
        assert!(offer(numbers, part(1, 3), 0, 5) && offer(numbers, part(10, 12), 5, 8));
        for ancestor in [part(1, 3), part(4, 6)] {
            assert!(!offer(numbers, ancestor, 5, 8) && !offer(numbers, ancestor, 5, 7), "{ancestor}");
        }
        assert!(offer(numbers, part(1, 6), 5, 7), "the other half is not concerned");
    }

    #[test]
    fn a_parent_that_was_recovered_from_before_its_split_can_send() {
        let (numbers, recovered) = (&mut ReceivedNumbers::default(), MessageNumber::new(1, 0, 1).0);
        assert!(offer(numbers, part(1, 3), 0, 5) && offer(numbers, part(1, 6), 5, 8));
        assert!(offer(numbers, part(1, 3), 5, recovered));
        assert!(!offer(numbers, part(1, 6), 8, recovered), "after it has split again, its half does not repeat that");
        assert!(offer(numbers, part(1, 6), recovered, recovered + 1));
    }
}
