//! A full disk has a way out, and the keys that fill it are counted once.

use std::time::Duration;

use berth_node::disk::Disk;
use berth_node::entity::Timestamp;
use berth_shared::problem::Code;
use berth_shared::process::config::{ByteSize, HumanDuration};
use berth_shared::protocol::message::Response;
use berth_shared::seam::Clock;
use serde_json::json;

use crate::safety::cluster::{Cluster, SHARDS};
use crate::support::{Call, Caller, decode};

impl Cluster {
    async fn set_free(&self, megabytes: [u64; 3]) {
        self.machines.iter().zip(megabytes).for_each(|(machine, free)| machine.disk.set_free(Some(free << 20)));
        self.pass(3).await;
    }

    /// Deletes or erases a counter on whichever node owns it.
    async fn remove(&self, id: &str, erases: bool) -> Result<(), Code> {
        let key = self.seams.random.next_u64().to_string();
        let call = Call::new("counter", id, "", "", &key);
        for place in 0..self.machines.len() {
            let caller = Caller::at(&self.seams, self.node(place).address(), SHARDS);
            let answer = if erases { caller.erase(&call).await } else { caller.delete(&call).await };
            match decode(&answer.unwrap()) {
                Response::Executed(_) => return Ok(()),
                Response::Refused(refusal) => return Err(refusal.code),
                _ => {}
            }
        }
        panic!("no node owns {id}")
    }
}

#[tokio::test(start_paused = true)]
async fn removals_may_use_the_reserve() {
    let cluster = Cluster::start(3, |_| {}).await;
    for id in ["p", "q", "r"] {
        cluster.add(id, "1").await.unwrap();
    }
    let due = Timestamp::from_micros(cluster.gateway_clock.wall_micros() + 5_000_000);
    cluster.execute_unkeyed("reminder", "p", "set", &json!({ "dueAt": due }).to_string()).await.unwrap();
    cluster.set_free([100; 3]).await;
    assert_eq!(cluster.add("p", "2").await, Err(Code::Overloaded));
    assert_eq!([cluster.remove("p", false).await, cluster.remove("q", true).await], [Ok(()); 2]);
    cluster.pass(5).await;
    assert_eq!(cluster.event_times("reminder", "p").await.len(), 1, "timers wait like commands");

    // Whichever node is the owner, it hears of the others.
    for free in [[1000, 50, 50], [50, 1000, 50], [50, 50, 1000]] {
        cluster.set_free(free).await;
        assert_eq!(cluster.remove("r", true).await, Err(Code::Overloaded), "{free:?}");
    }
    cluster.set_free([1000; 3]).await;
    assert_eq!(cluster.event_times("reminder", "p").await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn commands_resume_once_keys_expire() {
    const RESERVE: u64 = 1 << 20;
    let cluster = Cluster::start(1, |config| {
        (config.store.reserve, config.journal.live_size) = (ByteSize(RESERVE), ByteSize(1 << 20));
        config.shard.key_lifetime = HumanDuration(Duration::from_mins(1));
    })
    .await;
    let (disk, id) = (&cluster.machines[0].disk, "k".repeat(500));
    disk.make_sparse();
    // Fewer than an idle shard with room would write a record for.
    for number in 0..900 {
        cluster.execute(&Call::new("counter", &id, "add", r#"{"by":0}"#, &number.to_string())).await.unwrap();
    }
    cluster.pass(6).await;
    disk.set_capacity(Some(disk.used_bytes() + RESERVE * 3 / 4));
    cluster.pass(3).await;
    assert_eq!(cluster.add("p", "1").await, Err(Code::Overloaded));
    cluster.pass(70).await;
    assert!(disk.space().unwrap().free < RESERVE, "the file is as long as it was");
    assert_eq!(cluster.add("p", "1").await, Ok(1));
    assert!(!cluster.view(0).await.to_string().contains("nearly full"));
}

#[tokio::test(start_paused = true)]
async fn a_burst_stops_on_a_disk_that_has_just_shrunk() {
    const RESERVE: u64 = 2 << 20;
    let cluster = Cluster::start(1, |config| {
        (config.store.reserve, config.journal.live_size) = (ByteSize(RESERVE), ByteSize(1 << 20));
    })
    .await;
    let (disk, body) = (&cluster.machines[0].disk, json!({ "value": "x".repeat(100_000) }).to_string());
    disk.make_sparse();
    disk.set_capacity(Some(disk.used_bytes() + RESERVE + RESERVE / 8));

    // The node has last seen plenty of room, and these writes end before its next regular look.
    let mut answers = Vec::new();
    for id in (0..20).map(|number| number.to_string()) {
        answers.push(cluster.execute(&Call::new("document", &id, "put", &body, &id)).await);
    }
    assert_eq!(answers[0], Ok(1));
    assert_eq!(answers[4..], [Err(Code::Overloaded); 16]);
    cluster.pass(6).await;
    assert!(!disk.has_run_full());
}

#[tokio::test(start_paused = true)]
async fn a_split_doubles_no_keys() {
    let cluster = Cluster::start(1, |config| config.shard.window_keys_max = Some(60)).await;
    let add = async |number: u64| {
        let id = format!("c{number}");
        cluster.execute_anywhere(&Call::new("counter", &id, "add", "{}", "key")).await
    };
    for number in 0..120 {
        add(number).await.unwrap();
    }
    cluster.split(2 * SHARDS).await;
    cluster.pass(3).await;
    // Halves that counted their parents' 40 keys would be full after 20 more each.
    for number in 120..270 {
        assert_eq!(add(number).await, Ok(1));
    }
}
