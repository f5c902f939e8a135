//! Decides which timelines count. Writers, restores and the maintenance all go by this. Pure.
//!
//! A *tip* is a timeline that no other one continues, so it ends one history. Among related tips, the highest rank wins. A restart
//! keeps its parent's rank. A restore and an operator's choice rise above all others, so they beat whatever the other cluster does
//! later. A cluster that sees a clone of itself begin rises above that. Equal ranks are a dispute, which only an operator can end.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Note, Origin, TimelineId};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Rank {
    /// Rises with each restore and each choice of an operator.
    pub(crate) choices: u32,
    /// Rises when the cluster outlives a clone. It counts only within one cluster.
    pub(crate) clones: u32,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Timeline {
    /// The name of its cluster's folder.
    pub(crate) cluster: String,
    pub(crate) id: TimelineId,
    pub(crate) origin: Origin,
    pub(crate) notes: Vec<Note>,
    /// False for the folder of a cluster before version 22, which has no origin of its own.
    pub(crate) is_ranked: bool,
}

/// All timelines of an archive.
#[derive(Debug, Default)]
pub(crate) struct Ranking(pub(crate) Vec<Timeline>);

/// What the archive says about a running cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Verdict {
    #[default]
    Leading,
    Disputed,
    Replaced,
    RolledBack,
}

impl Timeline {
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.id == other.id && self.cluster == other.cluster
    }

    /// The end of the URL that names it.
    pub(crate) fn path(&self) -> String {
        if self.is_ranked { format!("{}/{}", self.cluster, self.id) } else { self.cluster.clone() }
    }

    pub(crate) fn rank(&self) -> Rank {
        self.notes.iter().fold(self.origin.rank, |rank, note| match *note {
            Note::Chosen(number) => Rank { choices: rank.choices.max(number), ..rank },
            Note::Outlived(number) => Rank { clones: rank.clones.max(number), ..rank },
            Note::Origin | Note::RolledBack | Note::RolledBackLate => rank,
        })
    }

    pub(crate) fn is_chosen(&self) -> bool {
        self.rank().choices > self.origin.rank.choices
    }

    pub(crate) fn is_rolled_back(&self) -> bool {
        self.notes.contains(&Note::RolledBack) || self.notes.contains(&Note::RolledBackLate)
    }

    /// True if both descend from one cluster. A copy is not related to its original.
    pub(crate) fn is_related(&self, other: &Self) -> bool {
        let mut own = self.origin.replaces.iter().chain([&self.cluster]);
        own.any(|cluster| *cluster == other.cluster || other.origin.replaces.contains(cluster))
    }

    pub(crate) fn outranks(&self, other: &Self) -> bool {
        if self.cluster == other.cluster {
            return self.rank() > other.rank();
        }

        // An earlier release gives a restored cluster no rank.
        let may_be_replaced = !other.is_ranked && other.origin.replaces.contains(&self.cluster);
        self.is_related(other) && !may_be_replaced && self.rank().choices > other.rank().choices
    }

    /// True if ranks must decide between the two.
    pub(crate) fn competes_with(&self, other: &Self) -> bool {
        let are_comparable = self.cluster == other.cluster || (self.is_ranked && other.is_ranked);
        !self.is(other) && are_comparable && self.is_related(other)
    }

    fn continues(&self, parent: &Self) -> bool {
        let is_child = self.origin.parent == Some(parent.id) && self.cluster == parent.cluster;
        is_child && !self.is_rolled_back() && self.origin.rank >= parent.rank()
    }
}

impl Ranking {
    pub(crate) fn get(&self, cluster: &str, id: TimelineId) -> Option<&Timeline> {
        self.0.iter().find(|timeline| timeline.id == id && timeline.cluster == cluster)
    }

    pub(crate) fn of_cluster(&self, cluster: &str) -> Vec<&Timeline> {
        self.0.iter().filter(|timeline| timeline.cluster == cluster).collect()
    }

    pub(crate) fn is_continued(&self, timeline: &Timeline) -> bool {
        self.0.iter().any(|other| other.continues(timeline))
    }

    pub(crate) fn tips(&self) -> Vec<&Timeline> {
        let is_tip = |timeline: &&Timeline| !timeline.notes.contains(&Note::RolledBack) && !self.is_continued(timeline);
        self.0.iter().filter(is_tip).collect()
    }

    /// The tips that no other one outranks.
    pub(crate) fn leaders(&self) -> Vec<&Timeline> {
        self.tips().into_iter().filter(|tip| !self.is_outranked(tip)).collect()
    }

    /// The cluster's tip with the highest rank, and the newest of those.
    pub(crate) fn best_of(&self, cluster: &str) -> Option<&Timeline> {
        let own = self.tips().into_iter().filter(|tip| tip.cluster == cluster);
        own.max_by_key(|tip| (tip.rank(), tip.origin.opened_micros))
    }

    /// The timelines in which this one ends, after any restarts.
    pub(crate) fn ends_of(&self, timeline: &Timeline) -> Vec<&Timeline> {
        let leads_back = |end: &&Timeline| {
            let lineage = self.lineage(end);
            let mut continued = lineage.windows(2).take_while(|pair| pair[0].continues(pair[1]));
            end.is(timeline) || continued.any(|pair| pair[1].is(timeline))
        };
        self.0.iter().filter(|end| !self.is_continued(end)).filter(leads_back).collect()
    }

    /// The timeline, its parent, and so on, as far as the archive has them.
    pub(crate) fn lineage<'a>(&'a self, timeline: &'a Timeline) -> Vec<&'a Timeline> {
        let parent = |child: &&'a Timeline| self.get(&child.cluster, child.origin.parent?);
        // Damaged objects could form a circle.
        let mut seen = BTreeSet::new();
        std::iter::successors(Some(timeline), parent).take_while(|timeline| seen.insert(timeline.id)).collect()
    }

    /// True if the timeline has taken over from its parent without an upgrade or an operator's choice. It is then a
    /// restart, or a clone that began while its original was down. Both have the same disks, so they look alike.
    pub(crate) fn may_be_clone(&self, timeline: &Timeline) -> bool {
        let parent = timeline.origin.parent.and_then(|id| self.get(&timeline.cluster, id));
        !timeline.is_chosen() && parent.is_some_and(|parent| parent.is_ranked && !parent.is_chosen())
    }

    /// A time after which nothing that happened in `winner` has happened in `loser` too.
    pub(crate) fn parted_micros(&self, winner: &Timeline, loser: &Timeline) -> u64 {
        let (won, lost) = (self.lineage(winner), self.lineage(loser));
        let first_apart = |of: &[&Timeline], from: &[&Timeline]| {
            let apart = of.iter().filter(|one| one.is_ranked && !from.iter().any(|other| other.is(one)));
            apart.map(|one| one.origin.opened_micros).min().unwrap_or(u64::MAX)
        };
        let branches = won.iter().any(|one| lost.iter().any(|other| other.is(one)));
        first_apart(&won, &lost).min(if branches { first_apart(&lost, &won) } else { u64::MAX })
    }

    /// When the leading cluster, or one of its ancestors, took the place of this timeline's cluster; `u64::MAX` if none has.
    pub(crate) fn replaced_micros(&self, timeline: &Timeline) -> u64 {
        let leaders = self.leaders();
        let leads_on = |other: &Timeline| {
            leaders
                .iter()
                .any(|leader| leader.cluster == other.cluster || leader.origin.replaces.contains(&other.cluster))
        };
        let later = self
            .0
            .iter()
            .filter(|other| other.cluster != timeline.cluster && other.origin.rank.choices > timeline.rank().choices);
        let opened =
            later.filter(|other| other.is_related(timeline) && leads_on(other)).map(|other| other.origin.opened_micros);
        opened.filter(|micros| *micros > 0).min().unwrap_or(u64::MAX)
    }

    pub(crate) fn is_outranked(&self, timeline: &Timeline) -> bool {
        self.tips().iter().any(|tip| tip.outranks(timeline))
    }

    /// The tips that this timeline would have to outrank in order to lead.
    pub(crate) fn rivals(&self, own: &Timeline) -> Vec<&Timeline> {
        self.tips().into_iter().filter(|tip| own.competes_with(tip) && !own.outranks(tip)).collect()
    }

    pub(crate) fn verdict(&self, own: &Timeline) -> Verdict {
        if own.is_rolled_back() {
            Verdict::RolledBack
        } else if self.is_outranked(own) {
            Verdict::Replaced
        } else if self.rivals(own).is_empty() {
            Verdict::Leading
        } else {
            Verdict::Disputed
        }
    }

    /// The number of choices that outranks all relatives of this timeline.
    pub(crate) fn next_choice(&self, own: &Timeline) -> u32 {
        let related = self.0.iter().filter(|other| other.is_related(own));
        related.map(|other| other.rank().choices.saturating_add(1)).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Disputed, Leading, Replaced, RolledBack};
    use super::*;

    fn timeline(id: u64, parent: Option<u64>, notes: &[Note]) -> Timeline {
        let origin = Origin { parent: parent.map(TimelineId), ..Origin::default() };
        Timeline { cluster: "a".to_owned(), id: TimelineId(id), origin, notes: notes.to_vec(), is_ranked: true }
    }

    fn verdicts<const N: usize>(timelines: [Timeline; N]) -> [Verdict; N] {
        let ranking = Ranking(timelines.to_vec());
        timelines.map(|own| ranking.verdict(&own))
    }

    #[test]
    fn a_child_leads_unless_its_parent_has_outlived_it() {
        let child = || timeline(1, Some(0), &[]);
        assert_eq!(verdicts([timeline(0, None, &[]), child()]), [Disputed, Leading]);
        assert_eq!(verdicts([timeline(0, None, &[Note::Outlived(1)]), child()]), [Leading, Replaced]);
        assert_eq!(
            verdicts([timeline(0, None, &[]), timeline(1, Some(0), &[Note::RolledBack])]),
            [Leading, RolledBack]
        );
    }

    #[test]
    fn siblings_need_a_choice() {
        let with = |notes| verdicts([timeline(0, None, &[]), timeline(1, Some(0), &[]), timeline(2, Some(0), notes)]);
        assert_eq!(with(&[])[1..], [Disputed, Disputed]);
        assert_eq!(with(&[Note::RolledBackLate])[1..], [Disputed, RolledBack]);
        assert_eq!(with(&[Note::Chosen(1)])[1..], [Replaced, Leading]);
    }

    #[test]
    fn a_restore_outranks_only_its_relatives() {
        let mut restored = Timeline { cluster: "b".to_owned(), ..timeline(0, None, &[]) };
        (restored.origin.rank.choices, restored.origin.replaces) = (1, BTreeSet::from(["a".to_owned()]));
        let stranger = Timeline { cluster: "c".to_owned(), ..timeline(0, None, &[]) };
        assert_eq!(
            verdicts([timeline(0, None, &[Note::Outlived(9)]), restored, stranger]),
            [Replaced, Leading, Leading]
        );
    }
}
