//! Keeps the commands of one socket in order, with a queue per entity or family. Pure.
//!
//! A command that the client has sent *behind* the running ones joins their [chain](crate::forward::chain). Any other starts a new chain
//! once they have ended. If an outcome is not stored, the client may still retry that command, so the queue is broken: the commands
//! behind it must not overtake it, and are returned. The client sends a command without that mark only when it has all earlier
//! answers, so such a command mends the queue.

use std::collections::{BTreeMap, VecDeque};

use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};

#[derive(Debug)]
pub(super) struct Queues<T> {
    /// Has only queues that run a command or are broken.
    by_name: BTreeMap<QueueName, Queue<T>>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueueName {
    /// An entity, or the root of a family.
    Entity(EntityKey),
    /// The creations of this kind's roots.
    Roots(String),
}

/// What to do with a command whose turn has come.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<T> {
    /// It joins the chain of the queue's running commands, if there are any.
    Run(T),
    Hold(T),
}

#[derive(Debug)]
struct Queue<T> {
    running: usize,
    is_broken: bool,
    /// Has no two gaps in a row, so the limit on a socket's requests bounds it.
    waiting: VecDeque<Entry<T>>,
}

#[derive(Debug)]
enum Entry<T> {
    Command {
        command: T,
        is_behind: bool,
    },
    /// The place of commands that were refused on arrival.
    Gap,
}

impl<T> Queues<T> {
    pub(super) fn new() -> Self {
        Self { by_name: BTreeMap::new() }
    }

    /// The number of queues that are remembered.
    pub(super) fn count(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn push(&mut self, name: &QueueName, command: T, is_behind: bool) {
        let is_behind = is_behind && !planted::is(Bug::SocketIgnoresBehind);
        self.queue(name).waiting.push_back(Entry::Command { command, is_behind });
    }

    /// Notes a command that was refused on arrival. It breaks the queue only for later ones.
    pub(super) fn push_refused(&mut self, name: &QueueName) {
        let waiting = &mut self.queue(name).waiting;
        if !matches!(waiting.back(), Some(Entry::Gap)) {
            waiting.push_back(Entry::Gap);
        }
    }

    /// Ends the first of the running commands.
    pub(super) fn finish(&mut self, name: &QueueName, is_stored: bool) {
        let queue = self.queue(name);
        queue.running -= 1;
        queue.is_broken |= !is_stored;
    }

    /// The next step for a queue. After each change, call it until it returns `None`.
    pub(super) fn step(&mut self, name: &QueueName) -> Option<Step<T>> {
        let queue = self.by_name.get_mut(name)?;
        if queue.running > 0 {
            return queue.take_follower().map(Step::Run);
        }

        while let Some(entry) = queue.waiting.pop_front() {
            let Entry::Command { command, is_behind } = entry else {
                queue.is_broken = true;
                continue;
            };
            if is_behind && queue.is_broken {
                return Some(Step::Hold(command));
            }
            queue.running = 1;
            queue.is_broken = false;
            return Some(Step::Run(command));
        }
        if queue.is_broken {
            queue.waiting.shrink_to_fit();
        } else {
            self.by_name.remove(name);
        }
        None
    }

    /// Takes all commands that have not started, each queue's in their order.
    pub(super) fn take_waiting(&mut self) -> Vec<T> {
        let entries = self.by_name.values_mut().flat_map(|queue| std::mem::take(&mut queue.waiting));
        entries
            .filter_map(|entry| if let Entry::Command { command, .. } = entry { Some(command) } else { None })
            .collect()
    }

    fn queue(&mut self, name: &QueueName) -> &mut Queue<T> {
        let new = || Queue { running: 0, is_broken: false, waiting: VecDeque::new() };
        self.by_name.entry(name.clone()).or_insert_with(new)
    }
}

impl<T> Queue<T> {
    fn take_follower(&mut self) -> Option<T> {
        let follows = |entry: &mut Entry<T>| !self.is_broken && matches!(entry, Entry::Command { is_behind: true, .. });
        let Entry::Command { command, .. } = self.waiting.pop_front_if(follows)? else { return None };
        self.running += 1;
        Some(command)
    }
}

#[cfg(test)]
mod tests {
    use super::Step::{Hold, Run};
    use super::*;

    fn key(id: &str) -> QueueName {
        QueueName::Entity(EntityKey::new("cart", id).unwrap())
    }

    fn steps(queues: &mut Queues<u32>, id: &str) -> Vec<Step<u32>> {
        std::iter::from_fn(|| queues.step(&key(id))).collect()
    }

    #[test]
    fn a_failure_holds_marked_commands_until_an_unmarked_one() {
        let (mut queues, a) = (Queues::new(), key("a"));
        queues.push(&a, 1, false);
        queues.push(&a, 2, true);
        queues.push(&key("b"), 9, true);
        assert_eq!((steps(&mut queues, "a"), steps(&mut queues, "b")), (vec![Run(1), Run(2)], vec![Run(9)]));
        queues.finish(&a, false);
        // The client has sent this one before it saw the failure.
        queues.push(&a, 3, true);
        queues.push(&a, 1, false);
        queues.push(&a, 2, true);
        assert_eq!(steps(&mut queues, "a"), []);
        queues.finish(&a, false);
        assert_eq!(steps(&mut queues, "a"), [Hold(3), Run(1), Run(2)]);
        queues.finish(&a, true);
        queues.finish(&a, true);
        assert_eq!((steps(&mut queues, "a"), queues.count()), (vec![], 1));
    }

    #[test]
    fn a_refusal_on_arrival_holds_only_later_commands() {
        let (mut queues, a) = (Queues::new(), key("a"));
        queues.push(&a, 1, false);
        queues.push(&a, 2, true);
        (0..100).for_each(|_| queues.push_refused(&a));
        queues.push(&a, 4, true);
        assert_eq!(queues.by_name[&a].waiting.len(), 4);
        for expected in [vec![Run(1), Run(2)], vec![]] {
            assert_eq!(steps(&mut queues, "a"), expected);
            queues.finish(&a, true);
        }
        assert_eq!(steps(&mut queues, "a"), [Hold(4)]);
    }
}
