//! Runs replicated kinds in two or three small clusters, with the real connector between them.
//!
//! Nodes and gateways have hosts of their own (`hosts`). One further host has the `director`, which performs the steps of the
//! plan, the `user`s, the `holder`s of tags, and the `connector`s, whose requests cross the `wan`.
//!
//! Only the loop in this file can stop and start hosts, so the director gives it orders through the `stage`.

mod connector;
mod director;
pub mod history;
mod holder;
mod hosts;
mod kinds;
mod mirror;
mod stage;
mod user;
mod wan;

use std::rc::Rc;
use std::sync::Arc;

use berth_shared::seam::simulation;

use crate::check;
use crate::history::{History, Violation};
use crate::plan::Plan;
use crate::plan::replicated::Replication;
use crate::run::{Report, network};
use crate::trace::Trace;
use crate::world::{Entrance, World};
use hosts::Hosts;
use stage::{DIRECTOR, Stage};

/// Runs the `replication` of a plan on the calling thread, which should be a new one.
pub(crate) fn run(plan: &Plan, replication: &Replication, keeps_trace: bool) -> Report {
    let trace = Arc::new(Trace::new(keeps_trace));
    let world = Arc::new(World::new(&stage::host_names(replication), plan.seed, trace.clone()).with(plan.bug));
    let _entered = simulation::enter(Rc::new(Entrance(world.clone())));
    let stage = Arc::new(Stage::new(replication.clone(), plan.family_pause, world));
    let mut hosts = Hosts::new(network(plan), stage.clone(), plan.seed);
    let directed = stage.clone();
    hosts.sim.client(DIRECTOR, async move {
        directed.world.run_here(DIRECTOR);
        if let Err(violation) = director::direct(&directed).await {
            directed.violations.lock().push(violation);
        }
        Ok(())
    });
    let ended = play(&mut hosts);
    let simulated = hosts.sim.elapsed();
    // Dropped before the world, which the destructors of its processes use.
    drop(hosts);
    let replicated = std::mem::take(&mut *stage.history.lock());
    let mut violations = check::replicated::check(&replicated);
    let history = History { replicated, ..std::mem::take(&mut *stage.families.lock()) };
    violations.extend(check::families::check(&history));
    violations.extend(stage.violations.lock().drain(..).chain(ended.err()));
    let faults = std::mem::take(&mut *stage.faults.lock());
    Report {
        seed: plan.seed,
        trace_hash: trace.hash(),
        trace_events: trace.events(),
        simulated,
        faults,
        situations: std::collections::BTreeSet::new(),
        history,
        violations,
        lines: trace.take_lines(),
    }
}

/// Steps until the director has finished. Each of its waits has a time limit.
fn play(hosts: &mut Hosts) -> Result<(), Violation> {
    while !hosts.step()? {
        hosts.obey()?;
    }
    Ok(())
}
