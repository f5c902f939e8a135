//! A whole node through its peer protocol: commands, retries, reads and history, and all of it again after a restart.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{Call, Caller, config, decode, start};
use berth_node::app;
use berth_node::disk::{DirectoryDisk, Disk, SimulatedDisk};
use berth_node::entity::kinds::{Account, Transfer, account};
use berth_node::entity::{Context, Decision, Entity, Registry};
use berth_node::journal::{self, Journal};
use berth_shared::ids::{LogId, ShardId};
use berth_shared::key::EntityKey;
use berth_shared::part::PartId;
use berth_shared::problem::Code;
use berth_shared::process::config::ByteSize;
use berth_shared::protocol::message::{Consistency, List, Moment, Precondition, Request, Response};
use berth_shared::protocol::peer::{CallError, NotSent, security};
use berth_shared::seam::Seams;
use berth_testkit::Warnings;
use berth_testkit::start_node;
use bytes::Bytes;

fn refused(response: &Response<'_>) -> Code {
    match response {
        Response::Refused(refusal) => refusal.code,
        other => panic!("{other:?} is not a refusal"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_is_answered_read_and_listed() {
    let seams = Seams::simulated(1);
    let node = start(config(), Arc::new(SimulatedDisk::new()), &seams).await;
    let caller = Caller::new(&seams, 64);

    let answer = caller.execute(&Call::new("counter", "a", "add", r#"{"by":5}"#, "k1")).await.unwrap();
    let Response::Executed(executed) = decode(&answer) else { panic!("{:?}", decode(&answer)) };
    assert_eq!((executed.version, executed.state), (1, Some(&br#"{"value":5}"#[..])));
    assert!(!executed.replayed);

    let answer = caller.read("counter", "a").await.unwrap();
    let Response::State { version, state, .. } = decode(&answer) else { panic!("{:?}", decode(&answer)) };
    assert_eq!((version, state), (1, &br#"{"value":5}"#[..]));

    let answer = caller.events("counter", "a", 0).await.unwrap();
    let Response::Events { events, next, .. } = decode(&answer) else { panic!("{:?}", decode(&answer)) };
    assert_eq!((events.len(), events[0].version, next), (1, 1, None));
    assert_eq!(events[0].principal, "key:test");

    assert_eq!(refused(&decode(&caller.read("counter", "none").await.unwrap())), Code::NotFound);
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_retry_returns_the_first_outcome_and_changes_nothing_also_after_a_restart() {
    let seams = Seams::simulated(2);
    let disk = Arc::new(SimulatedDisk::new());
    let node = start(config(), disk.clone(), &seams).await;
    let caller = Caller::new(&seams, 64);
    let open = Call::new("account", "a", "open", "{}", "k-open");
    let deposit = Call::new("account", "a", "deposit", r#"{"amountCents":100}"#, "k-deposit");
    let withdraw = Call::new("account", "a", "withdraw", r#"{"amountCents":500}"#, "k-withdraw");
    caller.execute(&open).await.unwrap();
    let first = caller.execute(&deposit).await.unwrap();
    assert_eq!(refused(&decode(&caller.execute(&withdraw).await.unwrap())), Code::Rejected);
    caller.execute(&Call::new("account", "a", "deposit", r#"{"amountCents":900}"#, "k-more")).await.unwrap();

    check_retries(&caller, &first, &deposit, &withdraw).await;
    node.shutdown().await.unwrap();
    let node = start(config(), disk, &seams).await;
    check_retries(&Caller::new(&seams, 64), &first, &deposit, &withdraw).await;
    node.shutdown().await.unwrap();
}

/// Lists counters in all shards of the node.
async fn listed(caller: &Caller, prefix: &str, limit: u32) -> (Vec<(String, u64)>, Option<String>) {
    let parts = (0..64).map(PartId).collect();
    let list = List { parts, kind: "counter", prefix, after: "", limit, traceparent: "" };
    let answer = caller.request(&Request::List(list)).await.unwrap();
    let Response::Listed(listed) = decode(&answer) else { panic!("{:?}", decode(&answer)) };
    assert_eq!((listed.not_owned.len(), listed.owners.len()), (0, 0));
    let entities = listed.entities.iter().map(|entity| (entity.id.to_owned(), entity.version));
    (entities.collect(), listed.more_after.map(str::to_owned))
}

async fn past(caller: &Caller, id: &str, moment: Moment) -> Result<(u64, String), Code> {
    let (shard, consistency) = (EntityKey::new("counter", id).unwrap().shard(64), Consistency::Linearizable);
    let past = Request::Past { shard, kind: "counter", id, moment, consistency, traceparent: "" };
    let answer = caller.request(&past).await.unwrap();
    match decode(&answer) {
        Response::State { version, state, .. } => Ok((version, String::from_utf8(state.to_vec()).unwrap())),
        other => Err(refused(&other)),
    }
}

#[tokio::test(start_paused = true)]
async fn deletions_earlier_states_and_listings_are_the_same_after_a_restart() {
    let seams = Seams::simulated(8);
    let disk = Arc::new(SimulatedDisk::new());
    let node = start(config(), disk.clone(), &seams).await;
    let caller = Caller::new(&seams, 64);
    for (id, key) in [("a", "1"), ("b", "2"), ("c", "3"), ("ca", "4"), ("b", "5")] {
        caller.execute(&Call::new("counter", id, "add", r#"{"by":5}"#, key)).await.unwrap();
    }
    let delete = Call::new("counter", "b", "", "", "6");
    let none = Call { id: "nobody", ..delete.clone() };
    assert_eq!(refused(&decode(&caller.delete(&none).await.unwrap())), Code::NotFound);
    let answer = caller.delete(&delete).await.unwrap();
    let Response::Executed(executed) = decode(&answer) else { panic!("{:?}", decode(&answer)) };
    assert_eq!((executed.version, executed.reply, executed.replayed), (3, &b"null"[..], false));
    seams.spawner.sleep(Duration::from_secs(60)).await;
    // Nothing was written since, so the shard's time must first pass this one.
    let lately = seams.clock.wall_micros() - 2_000_000;

    let check = async |caller: &Caller| {
        let answer = caller.delete(&delete).await.unwrap();
        let Response::Executed(executed) = decode(&answer) else { panic!("{:?}", decode(&answer)) };
        assert_eq!((executed.version, executed.replayed), (3, true));
        assert_eq!(refused(&decode(&caller.read("counter", "b").await.unwrap())), Code::Deleted);
        let one = r#"{"value":5}"#.to_owned();
        assert_eq!(past(caller, "b", Moment::Version(1)).await, Ok((1, one.clone())));
        assert_eq!(past(caller, "b", Moment::Version(2)).await, Ok((2, r#"{"value":10}"#.to_owned())));
        assert_eq!(past(caller, "b", Moment::Version(3)).await, Err(Code::Deleted));
        assert_eq!(past(caller, "b", Moment::Version(4)).await, Err(Code::NotFound));
        assert_eq!(past(caller, "b", Moment::Time(lately)).await, Err(Code::Deleted));
        assert_eq!(past(caller, "a", Moment::Time(lately)).await, Ok((1, one)));
        assert_eq!(past(caller, "nobody", Moment::Time(lately)).await, Err(Code::NotFound));
        let later = Moment::Time(seams.clock.wall_micros() + 60_000_000);
        assert_eq!(past(caller, "a", later).await, Err(Code::InvalidRequest));
        let entities = [("a", 1), ("c", 1), ("ca", 1)].map(|(id, version)| (id.to_owned(), version));
        assert_eq!(listed(caller, "", 10).await, (entities.to_vec(), None));
        assert_eq!(listed(caller, "", 2).await, (entities[..2].to_vec(), Some("c".to_owned())));
        assert_eq!(listed(caller, "c", 2).await, (entities[1..].to_vec(), None));
    };
    check(&caller).await;
    node.shutdown().await.unwrap();
    let node = start(config(), disk, &seams).await;
    check(&Caller::new(&seams, 64)).await;
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_listing_that_no_gateway_asks_for_is_refused() {
    let seams = Seams::simulated(9);
    let node = start(config(), Arc::new(SimulatedDisk::new()), &seams).await;
    let caller = Caller::new(&seams, 64);
    let long = "x".repeat(513);
    let list = |parts: &[u16], kind, prefix| {
        let parts = parts.iter().copied().map(PartId).collect();
        Request::List(List { parts, kind, prefix, after: "", limit: u32::MAX, traceparent: "" })
    };
    for (request, code) in [
        (list(&[u16::MAX], "counter", ""), Code::InvalidRequest),
        (list(&vec![0; 16_385], "counter", ""), Code::InvalidRequest),
        (list(&[0], "counter", "\n"), Code::InvalidRequest),
        (list(&[0], "counter", &long), Code::InvalidRequest),
        (list(&[0], "boat", ""), Code::UnknownKind),
    ] {
        assert_eq!(refused(&decode(&caller.request(&request).await.unwrap())), code, "{request:?}");
    }
    let none = caller.request(&list(&[], "counter", "")).await.unwrap();
    assert!(matches!(decode(&none), Response::Listed(listed) if listed.entities.is_empty()));
    node.shutdown().await.unwrap();
}

async fn check_retries(caller: &Caller, first: &Bytes, deposit: &Call<'_>, withdraw: &Call<'_>) {
    let again = caller.execute(deposit).await.unwrap();
    let (Response::Executed(first), Response::Executed(again)) = (decode(first), decode(&again)) else {
        panic!("{:?}", decode(&again));
    };
    assert!(again.replayed && !first.replayed);
    assert_eq!((again.version, again.reply, again.state), (first.version, first.reply, first.state));
    let again = caller.execute(withdraw).await.unwrap();
    let Response::Refused(refusal) = decode(&again) else { panic!("{:?}", decode(&again)) };
    assert_eq!((refusal.code, refusal.reason), (Code::Rejected, Some("insufficient-funds")));
    assert!(refusal.replayed, "although by now there is enough");
    let other = Call { body: r#"{"amountCents":7}"#, ..deposit.clone() };
    assert_eq!(refused(&decode(&caller.execute(&other).await.unwrap())), Code::KeyReused);
    let read = caller.read("account", "a").await.unwrap();
    let Response::State { version, state, .. } = decode(&read) else { panic!("{:?}", decode(&read)) };
    assert_eq!((version, state), (3, &br#"{"balanceCents":1000,"open":true}"#[..]));
}

#[tokio::test(start_paused = true)]
async fn preconditions_hold_or_nothing_is_written() {
    let seams = Seams::simulated(3);
    let node = start(config(), Arc::new(SimulatedDisk::new()), &seams).await;
    let caller = Caller::new(&seams, 64);
    let add = |key, precondition| Call { precondition, ..Call::new("counter", "a", "add", "{}", key) };
    let answer = caller.execute(&add("1", Precondition::Exists)).await.unwrap();
    assert_eq!(refused(&decode(&answer)), Code::VersionMismatch);
    assert!(matches!(decode(&caller.execute(&add("2", Precondition::Absent)).await.unwrap()), Response::Executed(_)));
    let answer = caller.execute(&add("3", Precondition::Versions(vec![7]))).await.unwrap();
    let Response::Refused(refusal) = decode(&answer) else { panic!("{:?}", decode(&answer)) };
    assert_eq!((refusal.code, refusal.current_version), (Code::VersionMismatch, Some(1)));
    let matching = add("4", Precondition::Versions(vec![7, 1]));
    assert!(matches!(decode(&caller.execute(&matching).await.unwrap()), Response::Executed(_)));
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_journal_drops_what_the_store_holds_and_nothing_is_missing_after_a_restart() {
    const COMMANDS: u64 = 300;
    let seams = Seams::simulated(4);
    let disk = Arc::new(SimulatedDisk::new());
    let mut small = config();
    small.cluster.shards = Some(2);
    small.journal.live_size = ByteSize(1 << 20);
    let node = start(small.clone(), disk.clone(), &seams).await;
    let caller = Caller::new(&seams, 2);
    let body = format!(r#"{{"value":"{}"}}"#, "x".repeat(10_000));
    let mut live_bytes_most = 0;
    for n in 0..COMMANDS {
        let (id, key) = (format!("d{}", n % 7), format!("k{n}"));
        let body = body.replace("xx", &format!("{n}x"));
        let put = Call::new("document", &id, "put", &body, &key);
        loop {
            match decode(&caller.execute(&put).await.unwrap()) {
                Response::Executed(_) => break,
                // The journal is full until the next check compacts it.
                Response::Refused(refusal) if refusal.code == Code::Overloaded => {
                    seams.spawner.sleep(Duration::from_millis(100)).await;
                }
                other => panic!("{other:?}"),
            }
        }
        live_bytes_most = live_bytes_most.max(node.journal_live_bytes());
        seams.spawner.sleep(Duration::from_millis(20)).await;
    }
    assert!(live_bytes_most < 3 << 20, "{live_bytes_most} of the 3 MB written were live at once");
    node.shutdown().await.unwrap();

    let node = start(small, disk, &seams).await;
    let caller = Caller::new(&seams, 2);
    for id in 0..7 {
        let wanted = (0..COMMANDS).filter(|n| n % 7 == id).count();
        let events = caller.events("document", &format!("d{id}"), 0).await.unwrap();
        let Response::Events { events, .. } = decode(&events) else { panic!("{:?}", decode(&events)) };
        assert_eq!(events.len(), wanted);
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn one_large_entry_in_each_log_does_not_keep_the_journal_full() {
    let seams = Seams::simulated(4);
    let mut small = config();
    small.cluster.shards = Some(16);
    small.journal.live_size = ByteSize(1 << 20);
    let node = start(small, Arc::new(SimulatedDisk::new()), &seams).await;
    let caller = Caller::new(&seams, 16);
    let body = format!(r#"{{"value":"{}"}}"#, "x".repeat(100_000));
    for id in (0..40).map(|n| format!("d{n}")) {
        let answer = caller.execute(&Call::new("document", &id, "put", &body, "k")).await.unwrap();
        assert!(matches!(decode(&answer), Response::Executed(_)), "{id}: {:?}", decode(&answer));
        seams.spawner.sleep(Duration::from_millis(500)).await;
    }
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_credential_answers_only_those_who_share_it() {
    let seams = Seams::simulated(5);
    // The secret alone is enough, without a mode.
    let peer = security::Config { secret: Some(security::Secret("secret".to_owned())), ..security::Config::default() };
    let secret = berth_node::config::Config { peer, ..config() };
    let node = start(secret, Arc::new(SimulatedDisk::new()), &seams).await;
    for credential in [None, Some("wrong".to_owned())] {
        let refused = Caller::with_credential(&seams, 64, credential).read("counter", "a").await;
        assert!(matches!(refused, Err(CallError::NotSent(NotSent::Refused(_)))), "{refused:?}");
    }
    let caller = Caller::with_credential(&seams, 64, Some("secret".to_owned()));
    assert_eq!(refused(&decode(&caller.read("counter", "a").await.unwrap())), Code::NotFound);
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_needs_one_copy_of_its_identity() {
    let seams = Seams::simulated(6);
    let folder = tempfile::tempdir().unwrap();
    let open = || Arc::new(DirectoryDisk::open(folder.path()).unwrap());
    let node = start(config(), open(), &seams).await;
    let caller = Caller::new(&seams, 64);
    caller.execute(&Call::new("counter", "a", "add", "{}", "k")).await.unwrap();
    node.shutdown().await.unwrap();
    for file in ["identity.json", "identity.copy.json"] {
        rename(&folder.path().join(file), &folder.path().join("aside"));
    }
    let error = refusal(open(), &seams).await;
    assert!(error.contains("identity.json is missing"), "{error}");
    rename(&folder.path().join("aside"), &folder.path().join("identity.copy.json"));
    let node = start(config(), open(), &seams).await;
    let caller = Caller::new(&seams, 64);
    assert!(matches!(decode(&caller.read("counter", "a").await.unwrap()), Response::State { version: 1, .. }));
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_upgrade_overwrites_no_file_of_the_operator() {
    let (seams, folder) = (Seams::simulated(6), tempfile::tempdir().unwrap());
    let open = || Arc::new(DirectoryDisk::open(folder.path()).unwrap());
    start(config(), open(), &seams).await.shutdown().await.unwrap();
    // Release 0.3.0 wrote one copy, without a checksum.
    let mut identity: serde_json::Value =
        serde_json::from_slice(&open().read_small("identity.json").unwrap().unwrap()).unwrap();
    identity.as_object_mut().unwrap().remove("checksum").unwrap();
    open().write_small("identity.json", identity.to_string().as_bytes()).unwrap();
    open().remove("identity.copy.json").unwrap();
    open().write_small("erasures.json", br#"["ann"]"#).unwrap();
    let error = refusal(open(), &seams).await;
    assert!(error.contains("erasures.json is not one of Berth's files"), "{error}");
    assert_eq!(open().read_small("erasures.json").unwrap().unwrap(), br#"["ann"]"#);
    open().remove("erasures.json").unwrap();
    start(config(), open(), &seams).await.shutdown().await.unwrap();
}

/// The disk of a killed node whose counter is 3 in the store and 9 in the journal, and whose journal was then purged too far.
async fn purged_too_far(seams: &Seams) -> (SimulatedDisk, Journal) {
    let disk = SimulatedDisk::new();
    let node = start(config(), Arc::new(disk.clone()), seams).await;
    let caller = Caller::new(seams, 64);
    for number in 1..=9 {
        caller.execute(&Call::new("counter", "a", "add", r#"{"by":1}"#, &format!("k{number}"))).await.unwrap();
        if number == 3 {
            seams.spawner.sleep(Duration::from_secs(6)).await;
        }
    }
    let killed = disk.process_killed();
    node.shutdown().await.unwrap();
    let journal = Journal::open(&killed, journal::Config::default(), seams.clone()).await.unwrap();
    journal.set_checkpoints(Arc::new(|_| Some(LogId { term: u64::MAX, index: u64::MAX })));
    let shard = EntityKey::new("counter", "a").unwrap().shard(64);
    journal.purge(shard, journal.log_state(shard).last.unwrap()).await.unwrap();
    (killed, journal)
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_journal_was_purged_too_far_repairs_itself() {
    let seams = Seams::simulated(6);
    let (disk, journal) = purged_too_far(&seams).await;
    journal.close().await;
    let node = start(config(), Arc::new(disk), &seams).await;
    let caller = Caller::new(&seams, 64);
    assert!(matches!(decode(&caller.read("counter", "a").await.unwrap()), Response::State { version: 9, .. }));
    let answer = caller.execute(&Call::new("counter", "a", "add", r#"{"by":1}"#, "k7")).await.unwrap();
    assert!(matches!(decode(&answer), Response::Executed(executed) if executed.replayed && executed.version == 7));
    node.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn overwritten_entries_are_given_up_only_when_the_operator_says_so() {
    let seams = Seams::simulated(6);
    let (disk, journal) = purged_too_far(&seams).await;
    let other = ShardId(999);
    for index in 0..2_000 {
        let entry = journal::Entry { log_id: LogId { term: 1, index }, payload: journal::Payload::Blank };
        journal.append(other, vec![entry], Box::new(|_| {})).await.unwrap();
        journal.purge(other, LogId { term: 1, index }).await.unwrap();
        journal.flushed().await.unwrap();
    }
    journal.delete(other).await.unwrap();
    journal.close().await;
    let node = start_node(config(), Registry::built_in(), Arc::new(disk.clone()), &seams).await.unwrap();
    seams.spawner.sleep(Duration::from_secs(7)).await;
    assert!(
        node.owned().len() == 63 && node.disk_faults()[0].contains("no sound majority"),
        "{:?}",
        node.disk_faults()
    );
    assert_eq!(node.parts().len(), 63, "the replica is dormant");
    node.shutdown().await.unwrap();

    let mut accepting = config();
    accepting.store.accept_loss = true;
    let node = start_node(accepting, Registry::built_in(), Arc::new(disk), &seams).await.unwrap();
    seams.spawner.sleep(Duration::from_secs(3)).await;
    let (shard, owned) = (EntityKey::new("counter", "a").unwrap().shard(64), node.owned());
    assert!(owned.len() == 63 && !owned.contains(&shard), "the shard waits for a recovery: {owned:?}");
    assert_eq!(node.parts().len(), 64);
    node.shutdown().await.unwrap();
}

#[expect(clippy::disallowed_methods, reason = "somebody loses a file")]
fn rename(from: &Path, to: &Path) {
    std::fs::rename(from, to).unwrap();
}

/// Returns why a node does not start, or stops by itself.
async fn refusal(disk: Arc<dyn Disk>, seams: &Seams) -> String {
    let started = start_node(config(), Registry::built_in(), disk, seams).await;
    let refused = match started {
        Ok(node) => {
            let ended = seams.spawner.timeout(Duration::from_secs(10), node.ended()).await;
            assert!(ended.is_some(), "the node goes on");
            node.shutdown().await.unwrap_err()
        }
        Err(error) => error,
    };
    berth_shared::process::cause::in_one_line(&refused)
}

#[tokio::test(start_paused = true)]
async fn a_cluster_with_fewer_copies_than_asked_for_says_so_once() {
    for (replicas, lines) in [(3, 1), (1, 0)] {
        let (seams, warnings) = (Seams::simulated(7), Warnings::of("berth_node"));
        let mut few = config();
        few.cluster.replicas = replicas;
        let disk = Arc::new(SimulatedDisk::new());
        start(few.clone(), disk.clone(), &seams).await.shutdown().await.unwrap();
        let node = start(few, disk, &seams).await;
        seams.spawner.sleep(Duration::from_secs(10)).await;
        let said = warnings.take();
        assert_eq!(said.len(), lines, "{said:?}");
        assert!(said.iter().all(|line| line.contains("1 instead of 3 copies (cluster.replicas)")), "{said:?}");
        node.shutdown().await.unwrap();
    }
}

/// As in a simulation, where nodes come and go within one process: a node leaves nothing behind, whether it was shut down or
/// its runtime was dropped.
#[test]
fn a_node_that_ended_or_was_ended_keeps_nothing() {
    for is_asked in [true, false] {
        let (disk, seams) = (Arc::new(SimulatedDisk::new()), Seams::simulated(1));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let node = start(config(), disk.clone(), &seams).await;
            Caller::new(&seams, 64).execute(&Call::new("counter", "a", "add", r#"{"by":5}"#, "k")).await.unwrap();
            if is_asked {
                node.shutdown().await.unwrap();
            }
        });
        drop(runtime);
        assert_eq!((Arc::strong_count(&disk), disk.is_free()), (1, true), "asked to end: {is_asked}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_overwrites_no_file_in_its_directory() {
    for name in ["log.1", "log.0.new", "store.redb.sums", "next.store.redb", "restored.redb", "state-versions.json"] {
        let disk = Arc::new(SimulatedDisk::new());
        disk.create_plain(name, b"mine").unwrap();
        let (kinds, seams) = (Registry::shipped(), Seams::simulated(1));
        let started = start_node(config(), kinds, disk.clone(), &seams).await;
        let error = started.unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("start with an empty data directory"), "{error}");
        assert_eq!(disk.file_bytes(name), 4);
    }
}

/// The kind `account`, except that messages to the account `nobody` are parked while the flag is set.
struct HeldAccount(Arc<AtomicBool>);

impl Entity for HeldAccount {
    const KIND: &'static str = Account::KIND;
    type State = account::State;
    type Command = account::Command;
    type Event = account::Event;
    type Reply = account::Reply;
    type Rejection = account::Refusal;

    fn decide(
        &self,
        state: &Self::State,
        command: &Self::Command,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event, Self::Reply>, Self::Rejection> {
        assert!(context.key.id() != "nobody" || !self.0.load(Ordering::Relaxed), "the message is held");
        Account.decide(state, command, context)
    }

    fn evolve(state: &mut Self::State, event: &Self::Event) {
        Account::evolve(state, event);
    }
}

/// One node with the kind `transfer`, and commands that must succeed.
struct Bank {
    node: app::Handle,
    caller: Caller,
    is_held: Arc<AtomicBool>,
    seams: Seams,
}

impl Bank {
    /// Starts the transfer `t` of all the money of account `a` to an account that does not exist, and returns once it is withdrawn.
    async fn with_doomed_transfer() -> Self {
        let (seams, mut config) = (Seams::simulated(1), config());
        config.cluster.shards = Some(4);
        let is_held = Arc::new(AtomicBool::new(true));
        let kinds = Registry::new().add(HeldAccount(is_held.clone())).unwrap().add(Transfer).unwrap();
        let node = crate::support::start_with(kinds, config, Arc::new(SimulatedDisk::new()), &seams).await;
        let bank = Self { node, caller: Caller::new(&seams, 4), is_held, seams };
        bank.run(Call::new("account", "a", "open", "{}", "open")).await;
        bank.run(Call::new("account", "a", "deposit", r#"{"amountCents":100}"#, "deposit")).await;
        bank.run(Call::new("transfer", "t", "start", r#"{"from":"a","to":"nobody","amountCents":100}"#, "start")).await;
        bank.seams.spawner.sleep(Duration::from_millis(500)).await;
        assert_eq!(bank.state("transfer", "t").await["phase"], "depositing");
        bank
    }

    /// Lets the deposit fail, and waits for the first attempt to pay back.
    async fn refuse_deposit(&self) {
        self.is_held.store(false, Ordering::Relaxed);
        self.seams.spawner.sleep(Duration::from_secs(5)).await;
    }

    async fn run(&self, call: Call<'_>) {
        let answer = match call.command {
            "erase" => self.caller.erase(&call).await.unwrap(),
            _ => self.caller.execute(&call).await.unwrap(),
        };
        assert!(matches!(decode(&answer), Response::Executed(_)), "{call:?}: {:?}", decode(&answer));
    }

    async fn state(&self, kind: &str, id: &str) -> serde_json::Value {
        let answer = self.caller.read(kind, id).await.unwrap();
        let Response::State { state, .. } = decode(&answer) else { panic!("{:?}", decode(&answer)) };
        serde_json::from_slice(state).unwrap()
    }

    /// Waits for several attempts to pay back. Returns the reason of the refused transfer, and the balance of `a`.
    async fn end(self) -> (String, u64) {
        self.seams.spawner.sleep(Duration::from_secs(25)).await;
        let (transfer, account) = (self.state("transfer", "t").await, self.state("account", "a").await);
        assert_eq!(transfer["phase"], "refused");
        self.run(Call::new("transfer", "t", "erase", "", "erase")).await;
        self.node.shutdown().await.unwrap();
        (transfer["reason"].as_str().unwrap().to_owned(), account["balanceCents"].as_u64().unwrap())
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_ends_when_its_sender_is_erased() {
    let bank = Bank::with_doomed_transfer().await;
    bank.run(Call::new("account", "a", "erase", "", "erase")).await;
    bank.refuse_deposit().await;
    bank.run(Call::new("account", "a", "open", "{}", "stranger")).await;
    assert_eq!(bank.end().await, ("amount-still-owed".to_owned(), 0));
}

#[tokio::test(start_paused = true)]
async fn a_delayed_repayment_reaches_a_reopened_account_but_no_successor() {
    for (is_erased, reason, balance_cents) in [(false, "not-open", 100), (true, "amount-still-owed", 0)] {
        let bank = Bank::with_doomed_transfer().await;
        bank.run(Call::new("account", "a", "close", "{}", "close")).await;
        bank.refuse_deposit().await;
        assert_eq!(bank.state("transfer", "t").await["phase"], "returning");
        if is_erased {
            bank.run(Call::new("account", "a", "erase", "", "erase")).await;
        }
        bank.run(Call::new("account", "a", "open", "{}", "again")).await;
        assert_eq!(bank.end().await, (reason.to_owned(), balance_cents));
    }
}
