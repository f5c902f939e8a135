//! Has the cluster remember the issuers of the public port's tokens, and tells the guard whether it remembers others.

use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::auth::{Guard, Standing};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::protocol::issuers::{Claim, Verdict};
use berth_shared::protocol::message::{Request, Response};
use berth_shared::protocol::peer;
use berth_shared::seam::Seams;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::asking::{SURVEY_TIME, ask};
use crate::nodes::{Connections, Nodes};

/// Pause between attempts while tokens wait for the first verdict.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
/// Pause between attempts while the issuer is refused, or not stored yet.
const OPEN_INTERVAL: Duration = Duration::from_secs(1);
/// An accepted claim is repeated, because a cluster that is restored from an archive does not know it.
const ACCEPTED_INTERVAL: Duration = Duration::from_secs(60);

/// Starts a task for each issuer, which ends with the connections. Call it before the port serves.
pub(crate) fn confirm(guard: &Guard, nodes: &Arc<Connections>, seams: &Seams) {
    for standing in guard.standings() {
        standing.set(Verdict::Unknown);
        seams.spawner.spawn(follow(standing.clone(), Arc::downgrade(nodes), seams.clone()));
    }
}

async fn follow(standing: Standing, nodes: Weak<Connections>, seams: Seams) {
    let mut last = Verdict::Unknown;
    while let Some(nodes) = nodes.upgrade() {
        let verdict = ask_all(&nodes, &standing.claim(), &seams).await;
        drop(nodes);

        // An accepted issuer stays so, to let this gateway serve until a rolling update to another issuer ends it.
        if last != Verdict::Accepted && verdict != Verdict::Unknown && verdict != last {
            standing.set(verdict.clone());
            if let Some(conflict) = standing.conflict() {
                tracing::error!("{conflict}");
            }
            last = verdict;
        }
        let pause = match last {
            Verdict::Unknown => FIRST_INTERVAL,
            Verdict::NotStored | Verdict::Other(_) => OPEN_INTERVAL,
            Verdict::Accepted => ACCEPTED_INTERVAL,
        };
        seams.spawner.sleep(pause).await;
    }
}

/// Only nodes with a replica of the system shard can tell, and only its leader stores a claim.
async fn ask_all(nodes: &Connections, claim: &Claim, seams: &Seams) -> Verdict {
    let addresses = Nodes::connected(nodes);
    let mut answers: FuturesUnordered<_> =
        addresses.iter().map(|address| ask_one(nodes, address, claim, seams)).collect();
    let mut verdict = Verdict::Unknown;
    while verdict != Verdict::Accepted
        && let Some(answer) = answers.next().await
    {
        verdict = verdict.max(answer);
    }
    verdict
}

async fn ask_one(nodes: &Connections, address: &str, claim: &Claim, seams: &Seams) -> Verdict {
    if nodes.version(address).is_some_and(|version| version < ClusterVersion::ISSUERS) {
        return Verdict::NotStored;
    }

    let deadline = seams.clock.now() + seams.time(SURVEY_TIME);
    let answer = ask(nodes, address, &Request::Issuer(claim.clone()), deadline).await.unwrap_or_default();
    match peer::decode(&answer) {
        Ok(Response::Issuer(verdict)) => verdict,
        _ => Verdict::Unknown,
    }
}
