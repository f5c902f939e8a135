//! The policy of the second of three nodes, which owns one shard unless it has left that to the first.

use super::*;

const FIRST: NodeId = NodeId(1);
const THIS: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);
const SHARD: ShardId = ShardId(0);
const HOUR: u64 = 3600;

struct World {
    policy: Policy,
    /// True if this node is behind while it owns the shard.
    is_slow: bool,
    millicores: u32,
    lateness: Duration,
    /// True if this node has lost the shard in an election.
    is_deposed: bool,
    peers: BTreeMap<NodeId, Condition>,
    /// True if the first node is behind while it owns the shard.
    is_successor_slow: bool,
    starved_peer: Option<NodeId>,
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
            is_slow: false,
            lateness: Duration::ZERO,
            is_deposed: false,
            millicores: 400,
            peers: BTreeMap::from([(FIRST, peer.clone()), (THIRD, peer)]),
            is_successor_slow: false,
            starved_peer: None,
            verdict: Verdict::default(),
            moves: Vec::new(),
            second: 0,
        }
    }

    fn starved() -> Self {
        Self { is_slow: true, millicores: 200, ..Self::healthy() }
    }

    fn deposed() -> Self {
        Self { is_deposed: true, lateness: Duration::from_millis(40), millicores: 200, ..Self::healthy() }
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
            let owner = Some(if owns && !self.is_deposed { THIS } else { FIRST });
            let view = View {
                this: THIS,
                is_behind: self.is_slow && owns,
                millicores: self.millicores,
                lateness: self.lateness,
                peers: &peers,
                starved_peer: self.starved_peer,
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
fn both_causes_must_last_ten_seconds() {
    for (world, cause) in [
        (World::starved(), Cause::Starved),
        (World::deposed(), Cause::Starved),
        (World::unreachable(), Cause::Unreachable),
    ] {
        let world = world.after(9);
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
        ("equal starvation", World::starved().with(FIRST, is_behind).with(THIRD, is_behind)),
        ("one more node is behind", World::starved().with(THIRD, is_behind)),
        ("a hot entity", World { millicores: 900, ..World::starved() }),
        ("nearly equal use", World { millicores: 350, ..World::starved() }),
        ("late timers alone", World { is_deposed: false, ..World::deposed() }),
        ("a lost election alone", World { lateness: Duration::from_millis(2), ..World::deposed() }),
        ("a crowded machine", World::deposed().with(THIRD, |peer| peer.lateness = Duration::from_millis(20))),
        ("a peer restarts", World::starved().with(THIRD, |peer| peer.is_fit = false)),
        ("a peer is silent", World::starved().without(THIRD)),
        ("the peers miss each other", World::starved().with(FIRST, |peer| peer.unreached = vec![THIRD])),
        ("another node gives way", World { starved_peer: Some(NodeId(9)), ..World::starved() }),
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
    for world in [World::starved(), World::unreachable()] {
        assert_eq!(world.after(20).without(THIRD).after(1).moves, [10, 21]);
    }
}

#[test]
fn a_reachable_node_returns_at_once() {
    let world = World::unreachable().after(20).with(FIRST, |peer| peer.unreached.clear());
    assert_eq!(world.after(1).verdict, Verdict::default());
}

#[test]
fn an_hour_of_starvation_moves_a_shard_seven_times() {
    assert_eq!(World::starved().after(HOUR).moves, [10, 310, 320, 920, 930, 2130, 2140]);
}

#[test]
fn an_overloaded_successor_brings_the_node_back() {
    let world = World { is_successor_slow: true, ..World::starved() }.after(HOUR);
    assert_eq!(world.moves, [10, 20, 330, 340, 950, 960, 2170, 2180]);
}

#[test]
fn periods_are_limited_and_forgotten() {
    let world = World::starved().after(6 * HOUR);
    assert_eq!(world.moves.windows(2).map(|pair| pair[1] - pair[0]).max(), Some(HOUR));

    let calm = World { is_slow: false, ..world }.after(2 * HOUR);
    let relapsed = World { is_slow: true, moves: Vec::new(), second: 0, ..calm };
    assert_eq!(relapsed.after(315).moves, [10, 310]);
}

#[test]
fn the_lower_id_wins_a_tie() {
    for (peer, cause) in [(FIRST, None), (THIRD, Some(Cause::Starved))] {
        let world = World { starved_peer: Some(peer), ..World::starved().after(10) };
        assert_eq!(world.after(1).verdict.cause, cause);
    }
}
