//! The number of replicas rises while the cluster serves, and no acknowledged write is lost.

use berth_node::config::Config;

use super::cluster::{Cluster, IDS};

const REGIONS: [&str; 3] = ["east", "north", "west"];

/// A cluster in three regions, whose counters all have the version `rounds`.
struct Growing {
    cluster: Cluster,
    rounds: u64,
}

impl Growing {
    async fn start() -> Self {
        let configure = |config: &mut Config| {
            config.cluster.replicas = 1;
            config.region = Some(REGIONS[0].to_owned());
        };
        Self { cluster: Cluster::start(1, configure).await, rounds: 0 }
    }

    /// Adds to every counter. A lost or repeated write shows in the version.
    async fn write(&mut self) {
        self.rounds += 1;
        for id in IDS {
            assert_eq!(self.cluster.add(id, &self.rounds.to_string()).await, Ok(self.rounds), "{id}");
        }
    }

    async fn write_until(&mut self, what: &str, holds: impl Fn(&Cluster) -> bool) {
        for _ in 0..300 {
            self.write().await;
            if holds(&self.cluster) {
                return;
            }
            self.cluster.seams.spawner.sleep(std::time::Duration::from_millis(200)).await;
        }
        panic!("{what}: {}", self.cluster.view(0).await);
    }

    async fn restart(&mut self, place: usize) {
        self.cluster.stop(place).await;
        self.cluster.run(place).await.unwrap();
        self.cluster.until("it is ready", async || self.cluster.node(place).is_ready()).await;
    }

    /// Adds nodes with the higher setting, and then gives it to the others, as a StatefulSet does.
    async fn raise(&mut self, replicas: u16) {
        let before = self.cluster.machines.len();
        self.cluster.machines.iter_mut().for_each(|machine| machine.config.cluster.replicas = replicas);
        for place in before..usize::from(replicas) {
            // A new machine gets the settings of the first.
            let region = Some(REGIONS[place % REGIONS.len()].to_owned());
            let own = std::mem::replace(&mut self.cluster.machines[0].config.region, region);
            self.cluster.join().await;
            self.cluster.machines[0].config.region = own;
        }
        self.write_until("the new nodes join", |cluster| cluster.running().all(berth_node::app::Handle::is_ready))
            .await;

        let view = self.cluster.view(before).await.to_string();
        assert!(
            view.contains("replicas-not-raised") && view.contains(&format!("has cluster.replicas = {before}")),
            "{view}"
        );
        assert!(has_voters(&self.cluster, before));
        for place in 0..before {
            self.restart(place).await;
            self.write().await;
        }

        let is_planned = |cluster: &Cluster| cluster.node(0).plan().is_some_and(|plan| plan.replicas == replicas);
        self.write_until("the plan has more replicas", is_planned).await;
        self.restart(before).await;
        self.write_until("all shards have them", |cluster| has_voters(cluster, replicas.into())).await;
        assert!(!self.cluster.view(0).await.to_string().contains("replicas-not-raised"));
    }
}

fn has_voters(cluster: &Cluster, count: usize) -> bool {
    let mut replicas = cluster.running().filter_map(berth_node::app::Handle::report).flat_map(|report| report.replicas);
    replicas.all(|replica| !replica.owns || (replica.voters.len() == count && !replica.is_joint))
}

#[tokio::test(start_paused = true)]
async fn one_replica_becomes_three_and_then_five() {
    let mut growing = Growing::start().await;
    growing.write().await;
    growing.raise(3).await;
    growing.raise(5).await;
    growing.cluster.pass(2).await;

    // The copies are real: the cluster does without the whole region of its founder.
    growing.cluster.stop(0).await;
    growing.cluster.stop(3).await;
    growing.cluster.pass(3).await;
    growing.write().await;
}

#[tokio::test(start_paused = true)]
async fn a_lower_setting_discards_no_replica() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    for place in 0..3 {
        cluster.stop(place).await;
        cluster.machines[place].config.cluster.replicas = 1;
        cluster.run(place).await.unwrap();
        cluster.ready().await;
    }

    cluster.pass(10).await;
    assert!(has_voters(&cluster, 3));
    assert!(cluster.view(0).await.to_string().contains("the number cannot be lowered"));
}
