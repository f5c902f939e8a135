//! Random commands, backfill steps, restarts with other definitions and snapshots. Whatever claims to be complete must equal
//! the histories and states.
//!
//! `BERTH_DERIVED_SEED=7 cargo test --workspace --test replica derived` replays one seed.

use berth_node_shard::maintenance::derived::backfill::backfill;
use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;

use super::*;
use crate::seeds::seeds;

const IDS: [&str; 7] = ["a", "a/b", "b", "c", "d", "e", "ä"];
const DECLARED: [Declared; 6] =
    [NOTHING, FEED, INDEX, ALL, Declared { feed: &[KIND], ..ALL }, Declared { indexes: &["@updated"], ..FEED }];

fn pick<T: Copy>(random: &SeededRandom, choices: &[T]) -> T {
    choices[random.next_u64() as usize % choices.len()]
}

/// Runs a batch and a step of the backfill at the same time.
async fn race(replica: &mut Replica, random: &SeededRandom) {
    let commands = [Command::Add(1), Command::Add(1), Command::Add(3), Command::Delete, Command::Erase];
    let batch: Vec<_> = (0..pick(random, &[1, 2, 4])).map(|_| (pick(random, &IDS), pick(random, &commands))).collect();
    let (entities, reads) = (pick(random, &[1, 3, 9]), pick(random, &[0, 1, 2, 3]));
    let change = replica.log.run(&replica.shard, &batch);
    let step = async { _ = backfill(&replica.shard, entities).await.unwrap() };
    match pick(random, &[true, true, false]) {
        true => interleave(step, reads, change).await,
        false => interleave(change, reads, step).await,
    }
}

#[tokio::test(start_paused = true)]
async fn complete_definitions_always_equal_the_log() {
    let mut complete = 0;
    for seed in seeds("BERTH_DERIVED_SEED", 12) {
        println!("seed {seed}");
        let random = SeededRandom::new(seed);
        let memory = pick(&random, &[0, 1 << 20]);
        let mut replica = Replica::with_memory(pick(&random, &DECLARED), memory).await;
        race(&mut replica, &random).await;
        for _ in 0..80 {
            match random.next_u64() % 24 {
                0 | 1 => replica.reopen(pick(&random, &DECLARED)),
                2 => replica.restart(replica.declared).await,
                3 => {
                    let mut receiver = Replica::with_memory(pick(&random, &DECLARED), memory).await;
                    receiver.install(&replica, pick(&random, &[true, true, false])).await;
                    replica = receiver;
                }
                4 => drop(replica.store.checkpoint().await.unwrap()),
                _ => race(&mut replica, &random).await,
            }
            complete += usize::from(replica.check() && !replica.declared.indexes.is_empty());
        }
        replica.finish_backfill().await;
        assert!(replica.check());
        let mut rebuilt = Replica::new(replica.declared).await;
        rebuilt.install(&replica, false).await;
        rebuilt.finish_backfill().await;
        let keys = |replica: &Replica| replica.rows().into_iter().map(|(key, _)| key).collect::<Vec<_>>();
        assert_eq!(keys(&replica), keys(&rebuilt), "no row is left behind");
    }
    assert!(complete > 0);
}
