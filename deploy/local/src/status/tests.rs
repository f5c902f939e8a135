//! Output of `status` for clusters in various states.

use berth_shared::ids::{ClusterId, NodeId, ShardId};
use berth_shared::progress::{Count, Progress, Unit, Work};
use berth_shared::views::cluster_view::{MemberView, MoveView, PlannedView, ShardView};
use berth_shared::views::finding::{Code, Evidence, diagnose};
use berth_shared::views::report::{Load, NodeState};
use berth_shared::views::split_view::{SplitsView, WaitingView};

use super::*;

const NOW: u64 = 1_767_225_600_000_000;
const PLAIN: Style = Style::of(false, false);

/// Adds what the answering program would conclude from the views. The findings in `seen` are those that nodes have reported.
fn diagnosed(seen: &Seen) -> Seen {
    let (cluster, reported) = (&seen.cluster, seen.cluster.findings.clone());
    let findings = diagnose(Evidence { cluster, shards: &seen.shards.shards, reported, replicas: None, intent: None });
    Seen { cluster: ClusterView { findings, ..cluster.clone() }, ..seen.clone() }
}

fn show(seen: &Seen, style: Style) -> String {
    super::show(&diagnosed(seen), style)
}

fn member(node: u64, state: NodeState) -> MemberView {
    MemberView {
        id: Some(NodeId(node)),
        address: format!("n{node}:7400"),
        state: Some(state),
        region: None,
        zone: None,
        machine: None,
        pod: None,
        version: Some("berth-node/0.1.0".to_owned()),
        plan_epoch: Some(8),
        answered: true,
        load: Some(Load { cpu_percent: 12, resident_bytes: 3 << 20, requests_per_second: 120 }),
        shards_led: Some(1),
        suspected_since: None,
    }
}

/// A group whose replicas are as planned.
fn group(replicas: &[u64]) -> GroupView {
    let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
    GroupView {
        owner: Some(replicas[0]),
        replicas: replicas.clone(),
        term: Some(3),
        applied_index: Some(100),
        planned: Some(PlannedView { owner: replicas[0], replicas }),
        ..GroupView::default()
    }
}

/// Three nodes, three shards, nothing to do.
fn settled() -> Seen {
    let replicas = [[1, 2, 3], [2, 3, 1], [3, 1, 2]];
    let shards = (0..).zip(&replicas).map(|(shard, replicas)| ShardView { shard, group: group(replicas) }).collect();
    let cluster = ClusterView {
        balance: None,
        progress: vec![],
        splits: None,
        regions: None,
        version: None,
        cluster: Some(ClusterId(7)),
        plan_epoch: 8,
        members: (1..=3).map(|node| member(node, NodeState::Ready)).collect(),
        system: Some(group(&replicas[0])),
        findings: vec![],
    };
    Seen {
        cluster,
        shards: ShardsView { shards },
        at_micros: NOW,
        asked_node: None,
        killed: vec![],
        deployment: None,
        busiest: vec![],
    }
}

#[test]
fn only_whole_shards_allow_a_removal() {
    let incomplete = |change: fn(&mut Seen)| {
        let mut seen = settled();
        change(&mut seen);
        removal::incomplete_shard(&seen)
    };
    assert_eq!(incomplete(|_| {}), None);
    assert_eq!(incomplete(|seen| seen.shards.shards[1].group.replicas.truncate(2)).as_deref(), Some("shard 1"));
    assert_eq!(incomplete(|seen| seen.shards.shards[2].group.joint = true).as_deref(), Some("shard 2"));
    assert!(incomplete(|seen| seen.cluster.members[2].answered = false).is_some());
    assert!(incomplete(|seen| seen.cluster.members[2].state = Some(NodeState::Leaving)).is_some());
    assert!(incomplete(|seen| seen.cluster.members.truncate(2)).is_some(), "gossip has forgotten a voter");
}

fn moving(step: &str, target: u64, matched_index: u64) -> MoveView {
    let since = Some("2025-12-31T23:59:52.900Z".to_owned());
    MoveView { step: step.to_owned(), target: NodeId(target), since, matched_index, last_index: 90 }
}

/// A fourth node joins and the first one leaves.
fn changing() -> Seen {
    let mut seen = settled();
    seen.cluster.members[0].state = Some(NodeState::Leaving);
    seen.cluster.members.push(MemberView { zone: Some("b".to_owned()), ..member(4, NodeState::Joining) });
    for shard in &mut seen.shards.shards {
        shard.group.planned = Some(PlannedView { owner: NodeId(2), replicas: [2, 3, 4].map(NodeId).to_vec() });
    }
    seen.shards.shards[0].group.moving = Some(moving("catch-up", 4, 60));
    seen.shards.shards[1].group.learners = vec![NodeId(4)];
    seen.cluster.system.as_mut().unwrap().moving = Some(moving("remove-voter", 1, 0));
    let copy = Count::of_copy(ShardId(0), NodeId(4), Unit::Bytes, (2 << 20, Some(3 << 20))).progress();
    seen.cluster.progress = vec![
        Progress {
            stalled_seconds: Some(20),
            ..Work::Drain.count(Unit::Replicas, 0, Some(3)).progress().at("n1:7400")
        },
        Progress { seconds_left: Some(4), ..copy.at("n1:7400") },
        Work::Index.count(Unit::Entities, 64, None).progress().at("n2:7400"),
    ];
    seen
}

#[test]
fn the_cluster_version_is_shown_with_what_holds_it_back() {
    use berth_shared::cluster_version::{ClusterVersion, VersionView};
    let mut seen = settled();
    let waits_for = vec!["gateway on 10.0.0.9".to_owned()];
    seen.cluster.version = Some(VersionView { committed: ClusterVersion(7), newest: ClusterVersion(8), waits_for });
    let shown = show(&seen, Style::of(false, true));
    assert!(shown.contains("plan 8, cluster version 7\n"), "{shown}");
    assert!(shown.contains("Version 8 is committed once these are updated: gateway on 10.0.0.9."), "{shown}");
    assert!(shown.contains("The cluster waits for nothing."), "{shown}");
}

#[test]
fn a_held_version_takes_one_line() {
    let held = Code::VersionHeld.finding("it holds the cluster version");
    let mut seen = settled();
    seen.cluster.findings = vec![held.clone().at("n1:7400"), held.at("n2:7400")];
    let shown = show(&seen, Style::of(false, true));
    assert!(shown.contains("The version is held by cluster.hold_version on 2 nodes."), "{shown}");
    assert!(shown.contains("The cluster waits for nothing.") && !shown.contains("Findings"), "{shown}");
}

#[test]
fn replicas_that_are_not_raised_are_waited_for() {
    let finding = Code::ReplicasNotRaised.finding("that needs 5 nodes");
    let mut seen = settled();
    seen.cluster.findings = vec![finding.clone().at("n1:7400"), finding.at("n2:7400")];
    let shown = show(&seen, PLAIN);
    assert!(shown.contains("Waiting for\n  - a higher number of replicas: "), "{shown}");
    assert!(!shown.contains("waits for nothing"), "{shown}");
}

#[test]
fn a_silent_node_shows_no_load() {
    let mut seen = settled();
    seen.cluster.members[2].answered = false;
    let shown = show(&seen, PLAIN);
    assert_eq!(shown.matches("12 %").count(), 2, "{shown}");
}

#[test]
fn a_cluster_at_rest_is_a_table_and_one_line() {
    let expected = "\
Cluster 00000000000000000000000000000007: 3 members, 3 shards, plan 8

node              address  state  zone  program            cpu  entity cache  requests/s  owns  holds
0000000000000001  n1:7400  ready  -     berth-node/0.1.0  12 %       3.0 MiB         120     1      3  [####################]
0000000000000002  n2:7400  ready  -     berth-node/0.1.0  12 %       3.0 MiB         120     1      3  [####################]
0000000000000003  n3:7400  ready  -     berth-node/0.1.0  12 %       3.0 MiB         120     1      3  [####################]

As planned  [####################]  3 of 3 shards

The cluster waits for nothing.
";
    assert_eq!(show(&settled(), PLAIN), expected);
}

#[test]
fn load_is_shown_with_the_reasons_for_shifts() {
    use berth_shared::views::balance_view::{BalanceView, NodeLoadView, PercentOfMean, ShiftView};
    let load =
        |id, percent| NodeLoadView { id: NodeId(id), percent_of_mean: PercentOfMean(percent), hot: percent > 125 };
    let shift = |shard, copied, since: &str| ShiftView {
        shard,
        from: NodeId(1),
        to: NodeId(2),
        copied,
        percent_of_mean: PercentOfMean(205),
        since: Some(format!("2025-12-31T{since}:00Z")),
    };
    let mut seen = settled();
    let (nodes, shifts) =
        (vec![load(1, 160), load(2, 90), load(3, 50)], vec![shift(0, false, "23:40"), shift(2, true, "23:55")]);
    seen.cluster.balance = Some(BalanceView { paused: None, nodes, shifts });
    let expected = "\
node              address  state  zone  program            cpu  of mean  entity cache  requests/s  owns  holds
0000000000000001  n1:7400  ready  -     berth-node/0.1.0  12 %     1.60       3.0 MiB         120     1      3  [####################]
0000000000000002  n2:7400  ready  -     berth-node/0.1.0  12 %     0.90       3.0 MiB         120     1      3  [####################]
0000000000000003  n3:7400  ready  -     berth-node/0.1.0  12 %     0.50       3.0 MiB         120     1      3  [####################]

Load
  - n1:7400 has 1.60 times the mean load, and no shard can leave it now
  - shard 2, 5 min ago: n1:7400 had 2.05 times the mean load, so its replica moved to n2:7400
  - shard 0, 20 min ago: n1:7400 had 2.05 times the mean load, so n2:7400 became the owner
";
    let shown = show(&seen, PLAIN);
    assert!(shown.contains(expected) && shown.contains("The cluster waits for nothing."), "{shown}");

    let paused = Some("the cluster waits to split".to_owned());
    seen.cluster.balance = Some(BalanceView { paused, ..BalanceView::default() });
    let shown = show(&seen, PLAIN);
    assert!(shown.contains("Load\n  - no shard shifts while the cluster waits to split\n"), "{shown}");
}

#[test]
fn regions_are_shown_with_their_risks() {
    let mut seen = settled();
    for (member, region) in seen.cluster.members.iter_mut().zip(["eu", "eu", "us"]) {
        member.region = Some(region.to_owned());
    }
    seen.cluster.members[2].suspected_since = Some("2025-12-31T23:59:00Z".to_owned());
    seen.cluster.regions = Some(berth_shared::views::region_view::RegionsView {
        nodes: [("eu".to_owned(), 2), ("us".to_owned(), 1)].into(),
        preferred: vec!["us".to_owned(), "eu".to_owned()],
        safe: false,
        majority_shards: vec![0, 2],
        needed_nodes: vec![NodeId(3)],
    });
    let text = show(&seen, PLAIN);
    for part in [
        "state      region  zone",
        "n3:7400  suspected  us      -",
        "Regions: eu (2 nodes), us (1 node). Owners prefer us, then eu.\n2 shards would not survive",
        "silent for 60 s; it is not replaced",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let all: serde_json::Value = json(&seen).unwrap().parse().unwrap();
    assert_eq!((&all["members"][2]["region"], &all["shards"][2]["shard"]), (&"us".into(), &2.into()));
    assert_eq!(all["regions"]["majorityShards"], serde_json::json!([0, 2]));
}

#[test]
fn splits_are_shown_with_their_progress_and_reasons() {
    let mut seen = settled();
    let waiting = [0, 2].map(|shard| WaitingView { shard, reason: "the node at n3:7400 is away".to_owned() }).to_vec();
    seen.cluster.splits = Some(SplitsView { founded: 3, shards: 4, planned: 6, waiting, policy: None });
    let text = show(&seen, PLAIN);
    assert!(text.contains("Splitting   [#############.......]  4 of 6 shards\n"), "{text}");
    let waits = "  - 2 splits to reach 6 shards\n  - the split of shard 0, shard 2: the node at n3:7400 is away\n";
    assert!(text.ends_with(waits), "{text}");

    let policy = Some("5 nodes want more shards".to_owned());
    seen.cluster.splits = Some(SplitsView { founded: 3, shards: 3, planned: 3, waiting: vec![], policy });
    let text = show(&seen, PLAIN);
    assert!(
        text.contains("Automatic split: 5 nodes want more shards.") && text.contains("waits for nothing"),
        "{text}"
    );
}

#[test]
fn the_system_shard_is_named_and_not_counted() {
    let mut seen = settled();
    seen.cluster.system.as_mut().unwrap().joint = true;
    let text = show(&seen, PLAIN);
    assert!(text.contains("  3 of 3 shards, but not the system shard\n"), "{text}");
    assert!(text.contains("  - the system shard to be placed as planned;"), "{text}");
}

#[test]
fn moves_have_bars_and_what_is_waited_for_is_said() {
    let expected = "\
Cluster 00000000000000000000000000000007: 4 members, 3 shards, plan 8

node              address  state    zone  program            cpu  entity cache  requests/s  owns  holds
0000000000000001  n1:7400  leaving  -     berth-node/0.1.0  12 %       3.0 MiB         120     1      3  [####################]
0000000000000002  n2:7400  ready    -     berth-node/0.1.0  12 %       3.0 MiB         120     1      3  [####################]
0000000000000003  n3:7400  ready    -     berth-node/0.1.0  12 %       3.0 MiB         120     1      3  [####################]
0000000000000004  n4:7400  joining  b     berth-node/0.1.0  12 %       3.0 MiB         120     0      0  [....................]

As planned  [....................]  0 of 3 shards

Moves
  shard 0       catch-up      0000000000000004  for 7 s
  system shard  remove-voter  0000000000000001  for 7 s

Progress
  n1:7400: Draining                      [....................]  0 of 3 replicas (0 %), no progress for 20 s
  n1:7400: Copying shard 0 to n4:7400    [#############.......]  2.0 MiB of 3.0 MiB (66 %), about 4 s left
  n2:7400: Building indexes or the feed  64 entities so far

Waiting for
  - node 0000000000000001 to leave: 4 replicas to move away from it
  - node 0000000000000004 to join: it has 0 of 3 planned replicas
  - 3 shards to be placed as planned; 2 moves in progress
";
    assert_eq!(show(&changing(), PLAIN), expected);
}

#[test]
fn a_restore_is_no_election() {
    let mut seen = settled();
    seen.shards.shards.iter_mut().for_each(|shard| shard.group = GroupView::default());
    seen.cluster.progress = vec![Work::RestoreWait.count(Unit::Seconds, 15, Some(58)).progress().at("n1:7400")];
    let text = show(&seen, PLAIN);
    assert!(
        text.contains("Waiting for\n  - the restore from the archive") && text.contains("info restoring"),
        "{text}"
    );
    assert!(!text.contains("elected") && !text.contains("no-owner") && !diagnosed(&seen).is_served(), "{text}");
}

#[test]
fn escapes_and_blocks_are_for_terminals_and_colours_for_those_who_want_them() {
    let seen = changing();
    let is_plain = |text: &str| text.is_ascii() && !text.contains('\x1b');
    assert!(is_plain(&show(&seen, PLAIN)));
    let (coloured, colourless) = (show(&seen, Style::of(true, false)), show(&seen, Style::of(true, true)));
    assert!(coloured.contains("\x1b[32mready") && coloured.contains('█'), "{coloured}");
    assert!(!colourless.contains('\x1b') && colourless.contains('█'), "{colourless}");
    let mut stripped = coloured;
    for code in ["0", "1", "31", "32", "33"] {
        stripped = stripped.replace(&format!("\x1b[{code}m"), "");
    }
    assert_eq!(stripped, colourless, "colours change no width");
}

fn waits(change: impl FnOnce(&mut Seen)) -> Vec<String> {
    let mut seen = settled();
    change(&mut seen);
    waiting::waiting(&diagnosed(&seen))
}

#[test]
fn what_a_cluster_waits_for_is_named() {
    let since = "2025-12-31T23:59:52.000Z";
    assert_eq!(waits(|_| ()), [""; 0]);
    let silent = waits(|seen| seen.cluster.members[2].suspected_since = Some(since.to_owned()));
    let text = "a heartbeat from node 0000000000000003, silent for 8 s; it is not replaced before a new node can take its place";
    assert_eq!(silent, [text]);
    let with_spare = waits(|seen| {
        seen.cluster.members[2].suspected_since = Some(since.to_owned());
        seen.cluster.members.push(member(4, NodeState::Ready));
    });
    assert!(with_spare[0].ends_with("if it stays silent, other nodes will take over its 4 replicas"), "{with_spare:?}");
    assert_eq!(
        waits(|seen| seen.cluster.members[2].answered = false),
        ["an answer from node 0000000000000003 at n3:7400"]
    );
    let address = MemberView { id: None, answered: false, state: None, ..member(9, NodeState::Ready) };
    assert_eq!(waits(|seen| seen.cluster.members.push(address)), ["an answer from n9:7400"]);
    assert_eq!(
        waits(|seen| seen.cluster.members[0].plan_epoch = Some(7)),
        ["node 0000000000000001 to learn of plan 8: it knows plan 7"]
    );
    let recovering = waits(|seen| seen.cluster.members[0].state = Some(NodeState::Recovering));
    assert_eq!(recovering, ["node 0000000000000001 to catch up with its owners"]);
    let left = waits(|seen| seen.cluster.members.push(member(4, NodeState::Leaving)));
    assert_eq!(left, ["node 0000000000000004 to exit: it is leaving, and holds no replicas"]);
    let joining = waits(|seen| seen.cluster.members.push(member(4, NodeState::Joining)));
    assert_eq!(joining, ["node 0000000000000004 to be included in a plan"]);
}

#[test]
fn shards_without_owners_or_copies_are_named_until_there_are_too_many() {
    let gone = waits(|seen| {
        let group = &mut seen.shards.shards[1].group;
        (group.owner, group.replicas) = (None, vec![NodeId(2), NodeId(3)]);
    });
    assert_eq!(
        gone,
        [
            "an owner of shard 1: requests wait until it is elected",
            "the missing copies of shard 1",
            "1 shard to be placed as planned; 0 moves in progress",
        ]
    );
    let many = waits(|seen| {
        let orphan = GroupView { owner: None, planned: None, ..group(&[1, 2, 3]) };
        seen.shards.shards = (0..9).map(|shard| ShardView { shard, group: orphan.clone() }).collect();
    });
    let text = "an owner of shard 0, shard 1, shard 2, shard 3, shard 4 and 4 more: requests wait until it is elected";
    assert_eq!(many, [text]);
}

/// Only the first node answers.
fn without_quorum() -> Seen {
    let mut seen = settled();
    seen.cluster.members[1..].iter_mut().for_each(|member| member.answered = false);
    let shards = seen.shards.shards.iter_mut().map(|shard| &mut shard.group);
    shards.chain(&mut seen.cluster.system).for_each(|group| group.owner = None);
    seen
}

#[test]
fn a_lost_quorum_is_named_with_the_command_that_recovers_it() {
    let mut seen = without_quorum();
    let text = show(&seen, PLAIN);
    assert!(text.contains("the lost quorum of shard 0, shard 1, shard 2, system shard") && !text.contains("elected"));
    let pasted = Pasted { program: "berth".to_owned(), prefix: None, access: Access::default() };
    let commands = |seen: &Seen| {
        let remedy = quorum::remedy(seen, &"localhost:1".parse().unwrap(), &pasted);
        remedy.lines().filter_map(|line| line.strip_prefix("  ").map(str::to_owned)).collect::<Vec<_>>()
    };
    assert_eq!(commands(&seen), ["berth recover --url http://n1:7490"], "no finding names its port");
    let cut_off = Code::NodeCutOff.finding("it reaches no quorum").at("n1:7400");
    seen.cluster.findings = vec![Finding { admin_url: Some("https://n1:9".to_owned()), ..cut_off }];
    assert_eq!(commands(&seen), ["berth recover --url https://n1:9"]);
    seen.asked_node = Some(NodeId(1));
    assert_eq!(commands(&seen), ["berth recover --url http://localhost:1"]);
    seen.cluster.members[1].answered = true;
    assert_eq!(commands(&seen), [""; 0], "two of three can elect an owner");
}

#[test]
fn no_quorum_is_called_lost_when_no_node_answers() {
    let mut seen = without_quorum();
    (seen.cluster.cluster, seen.cluster.members[0].answered) = (None, false);
    let text = show(&seen, PLAIN);
    assert!(text.contains("an answer from n1:7400") && !text.contains("quorum") && !text.contains("elected"), "{text}");
}

#[test]
fn the_check_needs_an_owner_of_every_shard_and_nothing_else() {
    assert_eq!([settled(), changing(), without_quorum()].map(|seen| diagnosed(&seen).is_served()), [true, true, false]);
    let (mut one, mut system) = (settled(), settled());
    one.shards.shards[2].group.owner = None;
    system.cluster.system = None;
    assert!(!diagnosed(&one).is_served() && !diagnosed(&system).is_served());
}

#[test]
fn before_there_is_a_cluster_it_is_said_so() {
    let nothing = Seen {
        cluster: ClusterView {
            balance: None,
            progress: vec![],
            regions: None,
            splits: None,
            cluster: None,
            version: None,
            plan_epoch: 0,
            members: vec![],
            system: None,
            findings: vec![],
        },
        shards: ShardsView { shards: vec![] },
        at_micros: NOW,
        asked_node: None,
        killed: vec![],
        deployment: None,
        busiest: Vec::new(),
    };
    let text = show(&nothing, PLAIN);
    assert!(text.starts_with("No cluster answers: 0 members, 0 shards, plan 0\n"), "{text}");
    assert!(text.contains("  - nodes to form a cluster"), "{text}");
    assert_eq!(waits(|seen| seen.cluster.plan_epoch = 0)[0], "the first plan");
}

#[test]
fn many_moves_are_cut_short_and_odd_numbers_do_no_harm() {
    let mut seen = settled();
    let group = GroupView { moving: Some(moving("catch-up", 4, u64::MAX)), ..group(&[1, 2, 3]) };
    seen.shards.shards = (0..30).map(|shard| ShardView { shard, group: group.clone() }).collect();
    seen.shards.shards[0].group.moving =
        Some(MoveView { since: Some("later".to_owned()), last_index: 0, ..moving("promote", 4, 0) });
    let text = show(&seen, PLAIN);
    assert!(text.contains("shard 19 ") && !text.contains("shard 20 ") && text.contains("  and 10 more\n"), "{text}");
    assert!(text.contains("shard 0   promote   0000000000000004\n"), "{text}");
    assert!(text.contains("  - 30 moves to finish\n"), "{text}");
}

#[test]
fn an_address_is_a_host_and_a_port() {
    let address = |text: &str| text.parse::<Address>().map(|address| address.to_string());
    for text in ["http://localhost:8090", "localhost:8090", "http://localhost:8090/"] {
        assert_eq!(address(text).unwrap(), "http://localhost:8090");
    }
    for (text, why) in [
        ("localhost", "localhost is not host:port"),
        ("http://a:x", "a:x is not host:port"),
        (":80", "the host is missing"),
        ("http://a/b:80", "only a host and a port"),
    ] {
        let error = address(text).unwrap_err().to_string();
        assert!(error.contains(why), "{text}: {error}");
    }
}

#[test]
fn machines_get_a_column_once_named() {
    let mut seen = settled();
    assert!(!show(&seen, PLAIN).contains("machine"));
    seen.cluster.members[0].machine = Some("server-1".to_owned());
    let text = show(&seen, PLAIN);
    assert!(text.contains("zone  machine   program") && text.contains("ready  -     server-1  berth"), "{text}");
}

#[test]
fn nodes_are_named_by_their_pods_or_machines() {
    let mut seen = changing();
    let places = [(Some("berth-0"), "a"), (None, "b"), (None, "a"), (Some("berth-3"), "a")];
    for (member, (pod, machine)) in seen.cluster.members.iter_mut().zip(places) {
        (member.pod, member.machine) = (pod.map(str::to_owned), Some(machine.to_owned()));
    }
    seen.cluster.members[2].answered = false;
    let finding = Code::DiskFull.finding("it is full");
    let later = Finding { code: "later".to_owned(), runbook: "later.md".to_owned(), ..finding.clone() };
    seen.cluster.findings = vec![finding.clone().at("n2:7400"), finding.at("n3:7400"), later];
    let text = show(&seen, PLAIN);
    for part in [
        "0000000000000001  berth-0  n1:7400  leaving",
        "catch-up      berth-3  for 7 s",
        "berth-0: Copying shard 0 to berth-3",
        "  - node berth-0 to leave",
        "  - an answer from node 0000000000000003 at n3:7400",
        "warning disk-full (berth runbook disk-full)\n    - b: it is full\n    - n3:7400: it is full\n",
        "warning later (later.md)",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }

    seen.cluster.members[3].pod = Some("berth-0".to_owned());
    assert!(show(&seen, PLAIN).contains("  - node berth-0 (n1:7400) to leave"));
}

#[tokio::test(start_paused = true)]
async fn the_check_keeps_its_time_limit() {
    let seams = Seams::simulated(1);
    let late = || Error::Late { address: "a:1".parse().unwrap(), limit: ANSWER_MAX };
    for (seconds, answers, expected) in [(0, true, 3), (4, true, 10), (10, false, 10)] {
        let look = async |_| {
            seams.spawner.sleep(Duration::from_secs(seconds)).await;
            if answers { Ok(diagnosed(&without_quorum())) } else { Err(late()) }
        };
        let began = seams.clock.now();
        assert_eq!(look_until_served(&seams, look).await.is_ok(), answers);
        assert_eq!(seams.clock.now().since(began).as_secs(), expected);
    }
}
