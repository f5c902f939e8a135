//! Known nodes, from the member lists that every node pushes. A node counts while a connected node lists it. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_shared::views::report::Member;

/// A copy shares the lists, so its cost grows only linearly with the nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    /// The latest list of each node, by the address that it came from. Bounded by the connected nodes, and each list by the maximum
    /// frame size.
    lists: BTreeMap<String, Arc<BTreeSet<String>>>,
    /// The number of lists that have each address. Invariant: never 0.
    counts: BTreeMap<String, usize>,
}

impl Members {
    /// Replaces the list of the node at `from`, and drops the lists of nodes that are no longer connected, because nobody would
    /// correct them; a node sends its list again when it reconnects. Returns whether anything has changed, and copies `this` only then.
    pub(crate) fn hear(
        this: &mut Arc<Self>,
        from: &str,
        members: Vec<Member>,
        is_connected: impl Fn(&str) -> bool,
    ) -> bool {
        let listed: BTreeSet<String> = members.into_iter().map(|member| member.address).collect();
        let gone: Vec<String> =
            this.lists.keys().filter(|node| *node != from && !is_connected(node)).cloned().collect();
        if gone.is_empty() && this.lists.get(from).is_some_and(|known| **known == listed) {
            return false;
        }
        let this = Arc::make_mut(this);
        gone.iter().map(String::as_str).chain([from]).for_each(|node| this.drop_list(node));
        for address in &listed {
            *this.counts.entry(address.clone()).or_default() += 1;
        }
        this.lists.insert(from.to_owned(), Arc::new(listed));
        true
    }

    /// All addresses, in order and without duplicates.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.counts.keys()
    }

    fn drop_list(&mut self, node: &str) {
        let Some(list) = self.lists.remove(node) else { return };
        for address in list.iter() {
            match self.counts.get_mut(address) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.counts.remove(address),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::NodeId;

    use super::*;

    fn list(addresses: &[&str]) -> Vec<Member> {
        let member = |address: &&str| Member { node: NodeId(1), address: (*address).to_owned() };
        addresses.iter().map(member).collect()
    }

    #[test]
    fn a_node_counts_until_it_vanished_from_all_lists_of_connected_nodes() {
        let mut members = Arc::new(Members::default());
        assert!(Members::hear(&mut members, "a", list(&["a", "b", "c"]), |_| true));
        assert!(Members::hear(&mut members, "b", list(&["c", "b", "a"]), |_| true), "a list of its own");
        assert!(!Members::hear(&mut members, "b", list(&["a", "b", "c"]), |_| true), "nothing new");
        assert!(Members::hear(&mut members, "a", list(&["a", "b"]), |_| true));
        assert!(members.addresses().eq(["a", "b", "c"]), "another still lists it");
        assert!(Members::hear(&mut members, "b", list(&["a", "b"]), |_| true));
        assert!(members.addresses().eq(["a", "b"]));

        assert!(Members::hear(&mut members, "b", list(&["a", "b", "d"]), |_| true));
        assert!(
            Members::hear(&mut members, "a", list(&["a"]), |address| address != "b"),
            "the list of one that is gone counts no more"
        );
        assert!(members.addresses().eq(["a"]));
    }

    #[test]
    fn a_push_copies_no_list() {
        let mut members = Arc::new(Members::default());
        for from in ["a", "b"] {
            Members::hear(&mut members, from, list(&["a", "b"]), |_| true);
        }
        let published = members.clone();
        Members::hear(&mut members, "a", list(&["b", "a"]), |_| true);
        assert!(Arc::ptr_eq(&members, &published), "an unchanged one copies nothing");
        Members::hear(&mut members, "a", list(&["a", "b", "c"]), |_| true);
        assert!(Arc::ptr_eq(&members.lists["b"], &published.lists["b"]));
        assert!(members.addresses().eq(["a", "b", "c"]) && published.addresses().eq(["a", "b"]));
    }
}
