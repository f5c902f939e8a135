//! A queue in which tenants take turns. The tenant with the least weight in flight is next, so tenants get equal time, and not
//! equal numbers of requests. Each tenant's requests keep their order. Pure.

use std::collections::{BTreeMap, VecDeque};

use hashbrown::HashMap;

/// A tenant may have this many waiters by chance. They keep their places, and a tenant with more goes to the back after its turn.
const BY_CHANCE_MAX: usize = 3;

/// The hash of a family, or of whatever else shares a queue.
pub(crate) type Tenant = u64;

/// Identifies a waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Number(u64);

#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// Those that wait, or have weight in flight.
    tenants: HashMap<Tenant, Account<T>>,
    /// Those that wait, by [`Account::rank`].
    order: BTreeMap<(u64, Number), Tenant>,
    last_number: u64,
    len: usize,
}

#[derive(Debug)]
struct Account<T> {
    held: u64,
    waiting: VecDeque<(Number, T)>,
    /// Orders the tenants that hold the same weight.
    turn: Number,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { tenants: HashMap::new(), order: BTreeMap::new(), last_number: 0, len: 0 }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn len_of(&self, tenant: Tenant) -> usize {
        self.tenants.get(&tenant).map_or(0, |account| account.waiting.len())
    }

    pub(super) fn held_by(&self, tenant: Tenant) -> u64 {
        self.tenants.get(&tenant).map_or(0, |account| account.held)
    }

    pub(super) fn tenants(&self) -> usize {
        self.tenants.len()
    }

    /// About how many waiters would leave before a new one of this tenant.
    pub(super) fn ahead_of(&self, tenant: Tenant) -> usize {
        self.len.min((self.len_of(tenant) + 1) * self.order.len())
    }

    pub(super) fn push(&mut self, tenant: Tenant, waiter: T) -> Number {
        let number = self.draw();
        self.change(tenant, |account| {
            if account.waiting.is_empty() {
                account.turn = number;
            }
            account.waiting.push_back((number, waiter));
        });
        number
    }

    /// The waiter whose turn is next.
    pub(super) fn peek(&self) -> Option<(Tenant, &T)> {
        let (_, tenant) = self.order.first_key_value()?;
        Some((*tenant, self.first_of(*tenant)?))
    }

    pub(super) fn first_of(&self, tenant: Tenant) -> Option<&T> {
        Some(&self.tenants.get(&tenant)?.waiting.front()?.1)
    }

    /// Removes the next waiter without using up its tenant's turn.
    pub(super) fn take_next_if(&mut self, is_meant: impl FnOnce(&T) -> bool) -> Option<T> {
        let (tenant, _) = self.peek().filter(|(_, waiter)| is_meant(waiter))?;
        self.change(tenant, |account| account.waiting.pop_front()).map(|(_, waiter)| waiter)
    }

    pub(super) fn pop(&mut self) -> Option<(Tenant, T)> {
        let (tenant, turn) = (self.peek()?.0, self.draw());
        self.change(tenant, |account| {
            let (_, waiter) = account.waiting.pop_front()?;
            let next = account.waiting.front().filter(|_| account.waiting.len() <= BY_CHANCE_MAX);
            account.turn = next.map_or(turn, |(number, _)| *number);
            Some((tenant, waiter))
        })
    }

    /// Removes a waiter that has given up.
    pub(super) fn remove(&mut self, tenant: Tenant, number: Number) -> Option<T> {
        self.change(tenant, |account| {
            let place = account.waiting.binary_search_by_key(&number, |(number, _)| *number).ok()?;
            account.waiting.remove(place).map(|(_, waiter)| waiter)
        })
    }

    pub(super) fn hold(&mut self, tenant: Tenant, weight: u64) {
        self.change(tenant, |account| account.held += weight);
    }

    pub(super) fn release(&mut self, tenant: Tenant, weight: u64) {
        self.change(tenant, |account| account.held -= weight);
    }

    fn draw(&mut self) -> Number {
        self.last_number += 1;
        Number(self.last_number)
    }

    /// Changes an account, and keeps the other fields true.
    fn change<R>(&mut self, tenant: Tenant, change: impl FnOnce(&mut Account<T>) -> R) -> R {
        let empty = || Account { held: 0, waiting: VecDeque::new(), turn: Number(0) };
        let account = self.tenants.entry(tenant).or_insert_with(empty);
        if let Some(rank) = account.rank() {
            self.order.remove(&rank);
        }
        self.len -= account.waiting.len();

        let result = change(account);

        self.len += account.waiting.len();
        if let Some(rank) = account.rank() {
            self.order.insert(rank, tenant);
        } else if account.held == 0 {
            self.tenants.remove(&tenant);
        }
        result
    }
}

impl<T> Account<T> {
    fn rank(&self) -> Option<(u64, Number)> {
        (!self.waiting.is_empty()).then_some((self.held, self.turn))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_take_turns_and_the_heaviest_is_last() {
        let mut queue = FairQueue::default();
        queue.hold(1, 5);
        let waiters = [(1, "a"), (2, "b"), (2, "gone"), (2, "c"), (2, "d"), (2, "e"), (2, "f"), (3, "g"), (3, "h")];
        let numbers = waiters.map(|(tenant, waiter)| queue.push(tenant, waiter));
        queue.remove(2, numbers[2]);
        assert_eq!([queue.ahead_of(2), queue.ahead_of(4)], [8, 3]);

        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).map(|(_, waiter)| waiter).collect();
        assert_eq!(order, ["b", "g", "h", "c", "d", "e", "f", "a"]);
        queue.release(1, 5);
        assert_eq!((queue.len(), queue.tenants()), (0, 0));
    }
}
