//! The policy of the second of three nodes, which owns one shard unless it has left that to the first.

use super::*;

const FIRST: NodeId = NodeId(1);
const THIS: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);
const SHARD: ShardId = ShardId(0);
const HOUR: u64 = 3600;

struct World {
    policy: Policy,
    /// The rating of this node while it owns the shard.
    rating: Rating,
    millicores: u32,
    is_any_peer_overloaded: bool,
    peers: BTreeMap<NodeId, Condition>,
    /// True if the first node is behind while it owns the shard.
    is_successor_slow: bool,
    slow_peer: Option<NodeId>,
    verdict: Verdict,
    /// The seconds at which the shard has changed its owner.
    moves: Vec<u64>,
    second: u64,
}

impl World {
    fn healthy() -> Self {
        let peer = Condition { is_fit: true, millicores: 400, ..Condition::default() };
        Self {
            policy: Policy::default(),
            rating: Rating::Good,
            is_any_peer_overloaded: false,
            millicores: 400,
            peers: BTreeMap::from([(FIRST, peer.clone()), (THIRD, peer)]),
            is_successor_slow: false,
            slow_peer: None,
            verdict: Verdict::default(),
            moves: Vec::new(),
            second: 0,
        }
    }

    fn slow() -> Self {
        Self { rating: Rating::Slow, ..Self::healthy() }
    }

    fn failing() -> Self {
        Self { rating: Rating::Failing, ..Self::healthy() }
    }

    fn unreachable() -> Self {
        Self::healthy().with(FIRST, |peer| peer.unreached = vec![THIS]).with(THIRD, |peer| peer.unreached = vec![THIS])
    }

    fn with(mut self, node: NodeId, change: impl FnOnce(&mut Condition)) -> Self {
        change(self.peers.get_mut(&node).unwrap());
        self
    }

    fn without(mut self, node: NodeId) -> Self {
        self.peers.remove(&node);
        self
    }

    fn after(mut self, seconds: u64) -> Self {
        for _ in 0..seconds {
            let owns = self.verdict.left.is_empty();
            let mut peers = self.peers.clone();
            peers.entry(FIRST).and_modify(|first| first.is_behind |= self.is_successor_slow && !owns);
            let owner = Some(if owns { THIS } else { FIRST });
            let view = View {
                this: THIS,
                rating: if owns { self.rating } else { Rating::Unknown },
                millicores: self.millicores,
                is_any_peer_overloaded: self.is_any_peer_overloaded,
                peers: &peers,
                slow_peer: self.slow_peer,
                groups: &[Group { shard: SHARD, voters: vec![FIRST, THIS, THIRD], owner, planned_owner: Some(THIS) }],
            };

            self.verdict = self.policy.decide(&view, Duration::from_secs(1));
            self.second += 1;
            if self.verdict.left.is_empty() != owns {
                self.moves.push(self.second);
            }
        }
        self
    }
}

#[test]
fn every_cause_must_last() {
    for (world, cause, seconds) in [
        (World::slow(), Cause::Slow, 13),
        (World::slow().with(THIRD, |peer| peer.millicores = 100), Cause::Slow, 13),
        (World { is_any_peer_overloaded: true, millicores: 200, ..World::slow() }, Cause::Slow, 13),
        (World { is_any_peer_overloaded: true, millicores: 480, ..World::failing() }, Cause::Slow, 13),
        (World::unreachable(), Cause::Unreachable, 10),
    ] {
        let world = world.after(seconds - 1);
        assert_eq!(world.verdict, Verdict::default());

        let left = BTreeMap::from([(SHARD, vec![FIRST, THIRD])]);
        assert_eq!(world.after(1).verdict, Verdict { cause: Some(cause), left });
    }
}

#[test]
fn nothing_moves_without_better_peers() {
    let is_behind = |peer: &mut Condition| peer.is_behind = true;
    for (case, world) in [
        ("no fault", World::healthy()),
        ("an idle node", World { millicores: 10, ..World::healthy() }),
        ("all are behind", World::slow().with(FIRST, is_behind).with(THIRD, is_behind)),
        ("one more node is behind", World::slow().with(THIRD, is_behind)),
        ("bad results everywhere", World { rating: Rating::Behind, millicores: 100, ..World::healthy() }),
        ("one bad family", World { rating: Rating::Confined, ..World::healthy() }),
        ("an expensive entity", World { millicores: 900, ..World::failing() }),
        ("the first to be saturated", World { millicores: 420, ..World::slow() }),
        ("a flood of queries", World { is_any_peer_overloaded: true, millicores: 350, ..World::slow() }),
        ("a peer restarts", World::slow().with(THIRD, |peer| peer.is_fit = false)),
        ("a peer is silent", World::slow().without(THIRD)),
        ("the peers miss each other", World::slow().with(FIRST, |peer| peer.unreached = vec![THIRD])),
        ("another node gives way", World { slow_peer: Some(NodeId(9)), ..World::slow() }),
        ("one peer reaches it", World::unreachable().with(THIRD, |peer| peer.unreached.clear())),
        ("the other peer is gone", World::unreachable().without(THIRD)),
        ("nobody reaches anybody", World::unreachable().with(FIRST, |peer| peer.unreached.push(THIRD))),
    ] {
        let world = world.after(HOUR);
        assert!(world.moves.is_empty() && world.verdict.cause.is_none(), "{case}");
    }
}

#[test]
fn a_node_stands_again_when_it_is_needed() {
    for (world, left_at) in [(World::slow(), 13), (World::unreachable(), 10)] {
        assert_eq!(world.after(20).without(THIRD).after(1).moves, [left_at, 21]);
    }
}

#[test]
fn a_reachable_node_returns_at_once() {
    let world = World::unreachable().after(20).with(FIRST, |peer| peer.unreached.clear());
    assert_eq!(world.after(1).verdict, Verdict::default());
}

#[test]
fn an_hour_of_slowness_moves_a_shard_seven_times() {
    assert_eq!(World::slow().after(HOUR).moves, [13, 313, 326, 926, 939, 2139, 2152]);
}

#[test]
fn an_overloaded_successor_brings_the_node_back() {
    let world = World { is_successor_slow: true, ..World::slow() }.after(HOUR);
    assert_eq!(world.moves, [13, 23, 336, 346, 959, 969, 2182, 2192]);
}

#[test]
fn periods_are_limited_and_forgotten() {
    let world = World::slow().after(6 * HOUR);
    assert_eq!(world.moves.windows(2).map(|pair| pair[1] - pair[0]).max(), Some(HOUR));

    let calm = World { rating: Rating::Good, ..world }.after(2 * HOUR);
    let relapsed = World { rating: Rating::Slow, moves: Vec::new(), second: 0, ..calm };
    assert_eq!(relapsed.after(315).moves, [13, 313]);
}

#[test]
fn the_lower_id_wins_a_tie() {
    for (peer, cause) in [(FIRST, None), (THIRD, Some(Cause::Slow))] {
        let world = World { slow_peer: Some(peer), ..World::slow().after(13) };
        assert_eq!(world.after(1).verdict.cause, cause);
    }
}

#[test]
fn spells_add_up_unless_they_are_excused() {
    for (between, moves) in [(Rating::Unknown, vec![20]), (Rating::Good, vec![33]), (Rating::Behind, vec![])] {
        let mut world = World::healthy();
        for (rating, seconds) in [(Rating::Failing, 8), (between, 5)].repeat(10) {
            world = World { rating, ..world }.after(seconds);
        }
        assert_eq!(world.moves, moves);
    }
}
