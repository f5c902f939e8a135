//! The metrics and the finding of background jobs. It only reads what their driver has noted.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::seam::Seams;
use berth_shared::views::finding::{Code, Finding};

use crate::metrics::Metrics;
use crate::shard::maintenance::driver::{Driver, Name, Wait};

/// The label is not `job`, which Prometheus sets itself.
pub(crate) fn observe(metrics: &Metrics, driver: &Driver, seams: &Seams) {
    let of = driver.clone();
    metrics.page.observed_counters(
        "berth_node_job_steps_total",
        "Completed steps of a background job.",
        Box::new(move |report| {
            for job in Name::ALL {
                report(&[("name", job.label())], of.steps(job) as f64);
            }
        }),
    );

    let (of, clock) = (driver.clone(), seams.clock.clone());
    metrics.page.observed_gauges(
        "berth_node_job_shards",
        "Shards in which a background job is `running` or `stalled`.",
        Box::new(move |report| {
            let (passes, now) = (of.passes(), clock.now());
            for job in Name::ALL {
                let (mut all, mut stalled) = (BTreeSet::new(), BTreeSet::new());
                for pass in passes.iter().filter(|pass| pass.job == job) {
                    all.insert(pass.shard);
                    stalled.extend(pass.stalled_by(now).map(|_| pass.shard));
                }
                report(&[("name", job.label()), ("state", "running")], (all.len() - stalled.len()) as f64);
                report(&[("name", job.label()), ("state", "stalled")], stalled.len() as f64);
            }
        }),
    );
}

/// Names each stalled job once for each of its obstacles.
pub(crate) fn source(driver: &Driver, seams: &Seams) -> impl Fn() -> Vec<Finding> + Send + Sync + use<> {
    let (driver, clock) = (driver.clone(), seams.clock.clone());
    move || {
        let mut stalls = BTreeMap::<(Name, Wait), Stall>::new();
        for pass in driver.passes() {
            let Some(wait) = pass.stalled_by(clock.now()) else { continue };
            let stall = stalls.entry((pass.job, wait.clone())).or_default();
            stall.shards.insert(pass.shard.0);
            stall.kinds.extend((!pass.kind.is_empty()).then_some(pass.kind));
        }
        stalls.into_iter().map(|((job, wait), stall)| stall.finding(job, &wait)).collect()
    }
}

#[derive(Default)]
struct Stall {
    kinds: BTreeSet<String>,
    shards: BTreeSet<u16>,
}

impl Stall {
    fn finding(self, job: Name, wait: &Wait) -> Finding {
        let kinds = Vec::from_iter(self.kinds).join(", ");
        let subject = if kinds.is_empty() { String::new() } else { format!(" for {kinds}") };
        let text = format!("its job {}{subject} is stalled, and waits for {wait}", job.label());
        Code::JobStalled.finding(text).with_shards(Vec::from_iter(self.shards))
    }
}
