//! Looks for unrelated or unranked clusters that would keep `latest` from restoring this one. The leader of the system shard does
//! that, and reports a high lag while there is one.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::ids::ClusterId;
use berth_shared::process::cause::in_one_line;

use super::{MAINTENANCE_PAUSE, Parts, Writer};
use crate::timelines::ranking::{Ranking, Verdict};
use crate::timelines::survey::{self, Survey};
use crate::{Error, search};

/// Interval between listings of the clusters, while none is in the way. Those that are known are checked for signs of life at every sixth.
const INTERVAL: Duration = Duration::from_secs(600);
const LISTINGS_PER_CHECK: u32 = 6;

/// The last heartbeat of each other cluster.
type Heartbeats = BTreeMap<ClusterId, u64>;

impl Writer {
    pub(super) async fn watch_rivals(&self) {
        let Parts { lag, seams, .. } = &self.parts;
        let (mut harmless, mut listings) = (Heartbeats::new(), 0);
        let (mut pause, mut rested) = (Duration::ZERO, Duration::ZERO);
        loop {
            seams.spawner.sleep(MAINTENANCE_PAUSE).await;
            rested += MAINTENANCE_PAUSE;
            if !self.parts.leads() {
                lag.set_obstacle(None);
                pause = Duration::ZERO;
                continue;
            }
            if rested < pause {
                continue;
            }

            let lacked_bases = lag.lacks_bases();
            if let Err(error) = Box::pin(self.look_for_rivals(&mut harmless, listings % LISTINGS_PER_CHECK == 0)).await
            {
                tracing::debug!("other clusters in the archive cannot be read: {}", in_one_line(&error));
            }
            (listings, rested) = (listings + 1, Duration::ZERO);

            // A restored cluster takes the place of its original only once it has archived every shard, which may take long.
            pause = match lag.obstacle() {
                Some(_) if lacked_bases => MAINTENANCE_PAUSE,
                Some(_) => (2 * pause).clamp(MAINTENANCE_PAUSE, INTERVAL),
                None => INTERVAL,
            };
        }
    }

    async fn obstacle(&self) -> Result<Option<String>, Error> {
        let Parts { archive, cluster, .. } = &self.parts;
        let (survey, name) = (Survey::for_writer(archive, *cluster, &Ranking::default()).await?, cluster.to_string());
        // The keeper reports what ranks and origins decide.
        let ranking = &survey.ranking;
        let own = ranking.get(&name, self.timeline);
        if own.is_some_and(|own| ranking.verdict(own) != Verdict::Leading || ranking.is_passed_over(own)) {
            return Ok(None);
        }

        let obstacle = search::obstacle(&survey, &name).await?;
        let url = archive.url().trim_end_matches('/');
        Ok(obstacle.map(|obstacle| {
            format!("{obstacle}. Give each cluster its own archive.url. To make this one count, run `berth choose {url}/{name}`")
        }))
    }

    /// Reading whole folders takes many requests, so that is left out while their heartbeats are those that were `harmless`.
    async fn look_for_rivals(&self, harmless: &mut Heartbeats, checks_known: bool) -> Result<(), Error> {
        let Parts { archive, cluster, lag, .. } = &self.parts;
        let mut heartbeats = Heartbeats::new();
        for id in archive.clusters().await?.into_iter().filter(|id| id != cluster) {
            let micros = match harmless.get(&id).filter(|_| !checks_known) {
                Some(known) => *known,
                None => survey::last_sign_micros(&archive.of_cluster(id)).await?,
            };
            heartbeats.insert(id, micros);
        }
        let is_known = heartbeats.is_empty() || heartbeats == *harmless;
        let obstacle = if is_known { None } else { self.obstacle().await? };
        obstacle.iter().for_each(|obstacle| tracing::error!("{obstacle}"));
        *harmless = if obstacle.is_none() { heartbeats } else { Heartbeats::new() };
        lag.set_obstacle(obstacle);
        Ok(())
    }
}
