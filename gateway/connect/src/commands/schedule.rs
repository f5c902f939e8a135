//! Decides which commands wait for which, and which one is sent next. Commands are named by their places in a list. Pure.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use berth_shared::key::EntityKey;

use super::Order;

/// The commands that keep their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scope {
    /// All commands of a family run one after the other.
    #[default]
    Family,
    /// A command waits only for those of its entity, its ancestors and its descendants, so siblings run concurrently.
    Entity,
}

pub(super) struct Schedule {
    /// The commands that wait for each one.
    successors: Vec<Vec<usize>>,
    /// The number of commands that each one still waits for.
    awaited: Vec<usize>,
    /// The length of the longest chain after each command. Long chains go first, because they decide when all is done.
    chains: Vec<usize>,
    ready: BinaryHeap<(usize, Reverse<usize>)>,
}

impl Scope {
    /// For each command, the earlier ones that must have succeeded before it is sent, without most that follow from those.
    pub(crate) fn predecessors(self, orders: &[Order]) -> Vec<Vec<usize>> {
        let commands = orders.iter().map(|order| &order.command).enumerate();
        if self == Self::Family {
            let mut last = HashMap::new();
            return commands.map(|(place, command)| Vec::from_iter(last.insert(command.family(), place))).collect();
        }
        // Each entity's last command, and those of its descendants since then.
        let (mut last, mut below) = (HashMap::<&EntityKey, usize>::new(), HashMap::<EntityKey, Vec<usize>>::new());
        let mut all = Vec::with_capacity(orders.len());
        for (place, command) in commands {
            let mut earlier = below.remove(command.key()).unwrap_or_default();
            earlier.extend(last.insert(command.key(), place));
            for ancestor in command.key().ancestors() {
                earlier.extend(last.get(&ancestor));
                below.entry(ancestor).or_default().push(place);
            }
            all.push(earlier);
        }
        all
    }
}

impl Schedule {
    pub(super) fn new(predecessors: &[Vec<usize>]) -> Self {
        let count = predecessors.len();
        let (mut successors, mut chains) = (vec![Vec::new(); count], vec![0_usize; count]);
        for (place, own) in predecessors.iter().enumerate().rev() {
            for earlier in own {
                successors[*earlier].push(place);
                chains[*earlier] = chains[*earlier].max(chains[place] + 1);
            }
        }
        let awaited: Vec<usize> = predecessors.iter().map(Vec::len).collect();
        let ready =
            (0..count).filter(|place| awaited[*place] == 0).map(|place| (chains[place], Reverse(place))).collect();
        Self { successors, awaited, chains, ready }
    }

    /// Takes a command that can be sent now.
    pub(super) fn take(&mut self) -> Option<usize> {
        self.ready.pop().map(|(_, Reverse(place))| place)
    }

    /// A command that was taken, followed by those that can be sent in one chain with it: each is the only one that waits for the one
    /// before, and waits for no other. Only the success of the last needs to be noted.
    pub(super) fn chain_from(&self, first: usize) -> Vec<usize> {
        let next = |place: &usize| match self.successors[*place][..] {
            [next] if self.awaited[next] == 1 => Some(next),
            _ => None,
        };
        std::iter::successors(Some(first), next).collect()
    }

    pub(super) fn succeeded(&mut self, place: usize) {
        for later in std::mem::take(&mut self.successors[place]) {
            self.awaited[later] -= 1;
            if self.awaited[later] == 0 {
                self.ready.push((self.chains[later], Reverse(later)));
            }
        }
    }
}
