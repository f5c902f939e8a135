//! Changes of a group's members, and the leader's view of them. Voters change by joint consensus, in two steps. This module
//! decides which changes are safe to start.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, PreconditionFailed, RaftError};
use openraft::impls::leader_id_std::LeaderId;
use openraft::vote::RaftLeaderId;
use openraft::{ChangeMembers, EntryPayload, Precondition, ReadPolicy};

use berth_node_shard::group::{Change, ChangeError, ConfirmedMembership, Follower, Group, Observed};
use berth_node_transport::peers::Peers;
use berth_shared::ids::{LogId, NodeId, ReplicaId, Term};
use berth_shared::protocol::peer::Class;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;

use super::group::RaftGroup;
use super::{Member, Membership, RaftLogId, Runtime, Types, member_on, nodes_of};

/// Silence after which a member counts as unresponsive. Heartbeats are five times as frequent.
const ANSWERED_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(3);
/// Entries that a future voter may lack within one data centre: so few that it has them before anybody waits for it.
const BEHIND_MAX: u64 = 2048;

/// What a member must meet to count as able to vote.
#[derive(Clone, Copy, Debug)]
struct Limits {
    /// It must have answered something that was sent after this time.
    silent_before: BootInstant,
    behind_max: u64,
}

type Metrics<R> = openraft::RaftMetrics<Types<R>>;

/// Decision on a requested change.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// The group is in the requested state already.
    Nothing,
    Take,
}

impl<R: Runtime> RaftGroup<R> {
    pub(super) fn observed(&self) -> Option<Observed> {
        self.observed_in(self.leadership.term()?).map(|(_, observed)| observed)
    }

    /// Uses one metrics report for everything, so that it is consistent.
    fn observed_in(&self, term: Term) -> Option<(Metrics<R>, Observed)> {
        let metrics = self.leadership.metrics.borrow_watched().clone();
        if !metrics.state.is_leader() || metrics.current_term != term || self.leadership.term() != Some(term) {
            return None;
        }
        let answered = self.leadership.acknowledged().answered(term);
        let matched = |replica: u64| metrics.replication.as_ref()?.get(&replica)?.as_ref();
        let membership = metrics.membership_config.membership();
        // A member that lacks purged entries gets a snapshot next, and has nothing until then.
        let purged = self.purged();
        let follower = |replica: u64| {
            let losses = self.leadership.acknowledged().losses.of(ReplicaId(replica), term);
            Follower {
                matched: matched(replica).map(openraft::LogId::index).filter(|m| *m >= purged),
                answered: answered.get(&ReplicaId(replica)).copied(),
                absent: losses.is_absent.then_some(ReplicaId(replica)),
                reverted: losses.reverted,
                refuses_since: losses.refuses_since(matched(replica).map(openraft::LogId::index)),
            }
        };
        let others = membership.nodes().filter(|(replica, _)| **replica != self.replica.0);
        let learners: Vec<u64> = membership.non_write_voter_ids().collect();
        let observed = Observed {
            term,
            configurations: membership.get_joint_config().iter().map(|voters| nodes_of(membership, voters)).collect(),
            learners: nodes_of(membership, &learners),
            is_committed: metrics.membership_config.log_id() == metrics.committed_membership_config.log_id(),
            changed: metrics.membership_config.log_id().as_ref().map_or(0, openraft::LogId::index),
            last: metrics.last_log_index.unwrap_or_default(),
            followers: others.map(|(replica, member)| (member.node, follower(*replica))).collect(),
        };
        Some((metrics, observed))
    }

    /// Watches the leadership beside the change, because the library keeps the caller waiting when this node is deposed.
    pub(super) async fn change_members(&self, term: Term, change: Change) -> Result<(), ChangeError> {
        let mut leading = self.leadership.leading();
        let deposed = leading.wait_for(|leading| *leading != Some(term));
        tokio::select! {
            biased;
            result = self.take_step(term, change) => result,
            _ = deposed => Err(ChangeError::NotLeader),
        }
    }

    async fn take_step(&self, term: Term, change: Change) -> Result<(), ChangeError> {
        let limits = || Limits {
            silent_before: self.seams.clock.now() - self.seams.time(ANSWERED_MAX),
            behind_max: self.seams.round_trip.get().extend_lag(BEHIND_MAX),
        };
        let (metrics, observed) = self.observed_in(term).ok_or(ChangeError::NotLeader)?;
        if let Change::AddLearner { node, address, .. } = &change {
            self.peers.suggest(*node, address);
        }
        if step(self.node, &observed, &change, limits())? == Step::Nothing {
            return Ok(());
        }
        let (metrics, observed) = match &change {
            Change::Voters(voters) => {
                self.reach_majority(term, voters).await?;
                self.observed_in(term).ok_or(ChangeError::NotLeader)?
            }
            _ => (metrics, observed),
        };
        if step(self.node, &observed, &change, limits())? == Step::Nothing {
            return Ok(());
        }
        self.check_hold()?;
        let members = to_raft(metrics.membership_config.membership(), &change);
        tracing::info!(shard = %self.shard, term, ?change, "changing group members");
        let mut before = *metrics.membership_config.log_id();
        if let Some(joint) = joint(metrics.membership_config.membership(), &members) {
            let appended = self.raft.append_membership(joint, EntryPayload::Blank, self.unchanged(term, before)).await;
            before = Some(appended.map_err(refusal)?.log_id);
        }
        let changed = self.raft.change_membership_if(members, false, self.unchanged(term, before)).await;
        changed.map(drop).map_err(refusal)
    }

    /// A decision holds only in its term, and for the membership of this entry.
    fn unchanged(&self, term: Term, membership: Option<RaftLogId>) -> [Precondition<Types<R>>; 2] {
        let committed_leader_id = LeaderId { term, voted_for: self.replica.0 }.to_committed();
        [
            Precondition::CommittedLeaderId { committed_leader_id },
            Precondition::LastMembershipLogId { last_membership_log_id: membership },
        ]
    }

    /// Rule S6. A split that is no longer counted as proposed has been applied, so the order of the two checks leaves no gap.
    fn check_hold(&self) -> Result<(), ChangeError> {
        if self.is_splitting() {
            return Err(ChangeError::Refused("the shard is being split".to_owned()));
        }
        match self.is_held() {
            Some(half) => Err(ChangeError::Refused(format!("the members stay until shard {half} has started"))),
            None => Ok(()),
        }
    }

    /// Waits until a majority of `voters` has answered a message sent after this call. What was heard before says little: a node
    /// that has lost its disk since would stop the group for good, once the others need its vote.
    async fn reach_majority(&self, term: Term, voters: &BTreeSet<NodeId>) -> Result<(), ChangeError> {
        let others = voters.iter().filter(|node| **node != self.node);
        let mut answers: FuturesUnordered<_> = others.map(|node| self.answer_of(term, *node)).collect();
        let majority = async {
            for _ in 0..voters.len() / 2 {
                answers.next().await;
            }
        };
        let reached = self.seams.spawner.timeout(self.seams.time(ANSWERED_MAX), majority).await;
        reached.ok_or_else(|| ChangeError::Refused("no majority of the voters to be answers now".to_owned()))
    }

    pub(super) async fn confirmed_members(&self) -> Option<ConfirmedMembership> {
        let term = self.leadership.term()?;
        if !self.confirm_leadership(term).await {
            return None;
        }
        let observed = self.observed_in(term)?.1;
        // From the blank entry on, a leader's log is all of its own term. The index comes from the same report as the
        // members: otherwise an entry between the two could add members that seem to be left out.
        let last = LogId { term, index: observed.last };
        match &observed.configurations[..] {
            [voters] if observed.is_committed => {
                Some(ConfirmedMembership { voters: voters.clone(), learners: observed.learners, last })
            }
            _ => None,
        }
    }

    pub(super) async fn reach_member(&self, term: Term, node: NodeId) -> bool {
        let mut leading = self.leadership.leading();
        let deposed = leading.wait_for(|leading| *leading != Some(term));
        let reached = async {
            self.answer_of(term, node).await;
            self.has_everything(node).await;
        };
        tokio::select! {
            biased;
            _ = deposed => false,
            () = self.lost(node) => false,
            () = reached => true,
        }
    }

    /// Returns once the member has answered a message sent after this call.
    async fn answer_of(&self, term: Term, node: NodeId) {
        let asked_at = self.seams.clock.now();
        let mut answers = self.leadership.acknowledged().changes();
        let answered = async {
            let answered = || {
                let member = member_on(self.members().membership(), node)?;
                self.leadership.acknowledged().answered(term).get(&member).copied()
            };
            while answered().is_none_or(|sent| sent < asked_at) {
                if answers.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        // Sends a heartbeat to all members at once, including those that the next regular one would skip.
        let asking = async {
            let _ = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = answered => {}
            () = asking => {}
        }
    }

    /// Returns once the member's log is known to be as long as ours.
    async fn has_everything(&self, node: NodeId) {
        let mut metrics = self.raft.data_metrics();
        loop {
            let is_whole = {
                let member = member_on(self.members().membership(), node);
                let metrics = metrics.borrow_watched();
                let matched = metrics.replication.as_ref().zip(member);
                let matched = matched.and_then(|(matched, member)| matched.get(&member.0));
                matched.is_some_and(|matched| *matched == metrics.last_log)
            };
            if is_whole {
                return;
            }
            if metrics.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

/// Connects to these members. The stored address of a member is used only while no newer one is known.
pub(super) fn meet(peers: &Peers, membership: &Membership) {
    for (_, member) in membership.nodes() {
        peers.suggest(member.node, &member.address);
        peers.prepare(member.node, Class::Data);
    }
}

/// Converts a change for the library, which knows replicas, not nodes.
fn to_raft(members: &Membership, change: &Change) -> ChangeMembers<u64, Member> {
    let replicas = |nodes: &BTreeSet<NodeId>| {
        members.nodes().filter(|(_, member)| nodes.contains(&member.node)).map(|(replica, _)| *replica).collect()
    };
    match change {
        Change::AddLearner { node, replica, address } => {
            let member = Member { node: *node, address: address.clone() };
            ChangeMembers::AddNodes(BTreeMap::from([(replica.0, member)]))
        }
        Change::RemoveLearner(node) => ChangeMembers::RemoveNodes(replicas(&[*node].into())),
        Change::Voters(voters) => ChangeMembers::ReplaceAllVoters(replicas(voters)),
    }
}

/// The first step of a change of voters, unless one is under way. The library would skip it where all old and new majorities
/// overlap, but a report shows that voters are changing only by their two sets.
fn joint(members: &Membership, change: &ChangeMembers<u64, Member>) -> Option<Membership> {
    let ([old], ChangeMembers::ReplaceAllVoters(new)) = (&members.get_joint_config()[..], change) else { return None };
    let nodes: BTreeMap<u64, Member> = members.nodes().map(|(id, member)| (*id, member.clone())).collect();
    Membership::new(vec![old.clone(), new.clone()], nodes).ok()
}

/// Decides on `change`. Refuses what would stop the group, or leave it without its leader.
fn step(ours: NodeId, observed: &Observed, change: &Change, limits: Limits) -> Result<Step, ChangeError> {
    if !observed.is_committed {
        return Err(ChangeError::InProgress);
    }
    let (is_joint, is_member) = (observed.configurations.len() > 1, |node| is_member(ours, observed, node));
    let refuse_while_joint = || match is_joint {
        true => Err(ChangeError::Refused("the voters of the group are being changed".to_owned())),
        false => Ok(()),
    };
    match change {
        Change::AddLearner { node, .. } if is_member(*node) => Ok(Step::Nothing),
        Change::RemoveLearner(node) if !is_member(*node) => Ok(Step::Nothing),
        Change::RemoveLearner(node) if observed.is_voter(*node) => {
            Err(ChangeError::Refused(format!("node {node} is a voter of the group")))
        }
        Change::AddLearner { .. } | Change::RemoveLearner(_) => {
            refuse_while_joint()?;
            Ok(Step::Take)
        }
        Change::Voters(voters) if !is_joint && observed.configurations.first() == Some(voters) => Ok(Step::Nothing),
        Change::Voters(voters) => {
            check_voters(ours, observed, voters, limits)?;
            Ok(Step::Take)
        }
    }
}

fn is_member(ours: NodeId, observed: &Observed, node: NodeId) -> bool {
    node == ours || observed.followers.contains_key(&node)
}

/// Once the change is appended, nothing is committed without a majority of `voters`. So a majority must be responsive and
/// have nearly all of the log. The leader must be among them, because it could not hand over in order afterwards.
fn check_voters(
    ours: NodeId,
    observed: &Observed,
    voters: &BTreeSet<NodeId>,
    limits: Limits,
) -> Result<(), ChangeError> {
    let refused = |why: String| Err(ChangeError::Refused(why));
    if let Some(stranger) = voters.iter().find(|node| !is_member(ours, observed, **node)) {
        return refused(format!("node {stranger} is to vote, and is no member of the group"));
    }
    if !voters.contains(&ours) {
        return refused("the leader of the group is not among its voters to be; it has to hand over first".to_owned());
    }
    let is_able = |node: &&NodeId| {
        let answered = observed.followers.get(node).and_then(|follower| follower.answered);
        **node == ours
            || (answered.is_some_and(|answered| answered > limits.silent_before)
                && observed.behind(**node).is_some_and(|behind| behind <= limits.behind_max))
    };
    let able = voters.iter().filter(is_able).count();
    if able <= voters.len() / 2 {
        return refused(format!("only {able} of the {} voters to be answer and are up to date", voters.len()));
    }
    Ok(())
}

fn refusal<R: Runtime>(error: RaftError<Types<R>, ClientWriteError<Types<R>>>) -> ChangeError {
    let error = match error {
        RaftError::APIError(error) => error,
        RaftError::Fatal(_) => return ChangeError::NotLeader,
    };
    match error {
        ClientWriteError::ForwardToLeader(_)
        | ClientWriteError::LogEntryDiscarded(_)
        | ClientWriteError::PreconditionFailed(PreconditionFailed::CommittedLeaderIdMismatch { .. }) => {
            ChangeError::NotLeader
        }
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        )
        | ClientWriteError::PreconditionFailed(_) => ChangeError::InProgress,
        ClientWriteError::ChangeMembershipError(error) => ChangeError::Refused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: NodeId = NodeId(1);
    const NOW: BootInstant = BootInstant(60_000_000_000);
    const LIMITS: Limits = Limits { silent_before: BootInstant(NOW.0 - 1_000_000_000), behind_max: BEHIND_MAX };
    const LAST: u64 = 100_000;

    fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    /// A group of nodes 1 to 3, led by the first, with learners 4 to 6. All of them are up to date.
    fn observed() -> Observed {
        let follower =
            Follower { matched: Some(LAST), answered: Some(BootInstant(NOW.0 - 100_000_000)), ..Follower::default() };
        Observed {
            term: 7,
            configurations: vec![set(&[1, 2, 3])],
            learners: set(&[4, 5, 6]),
            is_committed: true,
            changed: 1,
            last: LAST,
            followers: (2..=6).map(|node| (NodeId(node), follower)).collect(),
        }
    }

    fn voters(observed: &Observed, nodes: &[u64]) -> Result<Step, ChangeError> {
        step(OURS, observed, &Change::Voters(set(nodes)), LIMITS)
    }

    fn is_taken(result: &Result<Step, ChangeError>) -> bool {
        matches!(result, Ok(Step::Take))
    }

    fn is_refused(result: &Result<Step, ChangeError>) -> bool {
        matches!(result, Err(ChangeError::Refused(_)))
    }

    #[test]
    fn voters_are_changed_when_a_majority_of_them_is_there() {
        let mut observed = observed();
        assert_eq!(voters(&observed, &[1, 2, 3]), Ok(Step::Nothing));
        assert!(is_taken(&voters(&observed, &[1, 2, 4])) && is_taken(&voters(&observed, &[1, 4, 5])));
        assert!(is_refused(&voters(&observed, &[])) && is_refused(&voters(&observed, &[2, 3, 4])));
        assert!(is_refused(&voters(&observed, &[1, 2, 7])), "it is no member");
        observed.followers.get_mut(&NodeId(4)).unwrap().answered = Some(BootInstant(NOW.0 - 1_000_000_000));
        assert!(is_taken(&voters(&observed, &[1, 2, 4])) && is_refused(&voters(&observed, &[1, 4])));
        observed.followers.get_mut(&NodeId(5)).unwrap().matched = Some(LAST - BEHIND_MAX - 1);
        assert!(is_refused(&voters(&observed, &[1, 4, 5])), "one is silent, and one is far behind");
        observed.followers.get_mut(&NodeId(5)).unwrap().matched = Some(LAST - BEHIND_MAX);
        assert!(is_taken(&voters(&observed, &[1, 4, 5])));
        observed.followers.insert(NodeId(5), Follower::default());
        assert!(is_refused(&voters(&observed, &[1, 4, 5])), "nothing is known of either");
    }

    #[test]
    fn even_one_more_voter_takes_two_steps() {
        let nodes: BTreeMap<u64, Member> = (1..=5).map(|id| (id, Member::default())).collect();
        let members = |voters: &[&[u64]]| {
            Membership::new(voters.iter().map(|voters| voters.iter().copied().collect()).collect(), nodes.clone())
                .unwrap()
        };
        let (three, both) = (members(&[&[1, 2, 3]]), members(&[&[1, 2, 3], &[1, 2, 3, 4]]));
        let four = ChangeMembers::ReplaceAllVoters([1, 2, 3, 4].into());
        assert_eq!(joint(&both, &four), None);
        assert_eq!(joint(&three, &four), Some(both));
        assert_eq!(joint(&three, &ChangeMembers::RemoveNodes([5].into())), None);
    }

    #[test]
    fn learners_come_and_go_once() {
        let observed = observed();
        let add =
            |node| Change::AddLearner { node: NodeId(node), replica: ReplicaId(70 + node), address: "a:1".to_owned() };
        let take = |change: &Change| step(OURS, &observed, change, LIMITS);
        for member in 1..=6 {
            assert_eq!(take(&add(member)), Ok(Step::Nothing), "{member}");
        }
        assert!(is_taken(&take(&add(7))) && is_taken(&take(&Change::RemoveLearner(NodeId(4)))));
        assert_eq!(take(&Change::RemoveLearner(NodeId(7))), Ok(Step::Nothing));
        assert!(
            is_refused(&take(&Change::RemoveLearner(NodeId(2)))) && is_refused(&take(&Change::RemoveLearner(OURS)))
        );
    }

    #[test]
    fn nothing_begins_before_the_change_before_is_committed() {
        let observed = Observed { is_committed: false, ..observed() };
        for change in
            [Change::Voters(set(&[1, 2, 3])), Change::RemoveLearner(NodeId(4)), Change::RemoveLearner(NodeId(9))]
        {
            assert_eq!(step(OURS, &observed, &change, LIMITS), Err(ChangeError::InProgress), "{change:?}");
        }
    }

    #[test]
    fn between_two_sets_of_voters_there_is_only_the_way_out() {
        let observed = Observed { configurations: vec![set(&[1, 2, 3]), set(&[1, 2, 4])], ..observed() };
        for goal in [[1, 2, 3], [1, 2, 4], [1, 2, 5]] {
            assert!(is_taken(&voters(&observed, &goal)), "{goal:?}");
        }
        assert!(is_refused(&step(OURS, &observed, &Change::RemoveLearner(NodeId(5)), LIMITS)));
        let add = Change::AddLearner { node: NodeId(7), replica: ReplicaId(77), address: "a:1".to_owned() };
        assert!(is_refused(&step(OURS, &observed, &add, LIMITS)));
    }
}
