//! Counts the work per request, so that a change of a few percent shows on any machine, however busy.
//!
//! The programs get a clock that stands still during requests. No heartbeat, gossip or time-out then depends on the machine's
//! speed. One cluster runs under callgrind, for instructions, allocations and system calls. Another runs without it, for wake-ups.

mod budget;
mod callgrind;
mod clock;
mod stepped;
mod threads;

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::Options;
use crate::output::Output;
use crate::processes::Programs;
use budget::Budget;
use callgrind::Counts;
use stepped::{Stepped, Tool};

/// Requests of one sort.
#[derive(Clone, Copy, Debug)]
struct Load {
    name: &'static str,
    request: Request,
    /// Requests that arrive together. The next ones follow once all threads sleep.
    at_once: usize,
    requests: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Read,
    Write,
    /// A write to a counter that does not exist.
    Create,
    /// A small change of a document of 100 KB.
    ChangeLarge,
    /// A command in TypeScript that also changes two relatives. Each connection has a family of its own.
    WithRelatives,
}

impl Load {
    /// The programs that work for this load.
    fn programs(self) -> &'static [&'static str] {
        if self.request == Request::WithRelatives { &PROGRAMS } else { &PROGRAMS[..2] }
    }
}

/// So many writes that a change of gossip in their aftermath adds only about 1 % to their allocations. Scripts come last, so
/// that no other load meets their deployment.
const LOADS: [Load; 7] = [
    Load { name: "lone read", request: Request::Read, at_once: 1, requests: 256 },
    Load { name: "lone write", request: Request::Write, at_once: 1, requests: 512 },
    Load { name: "64 writes at once", request: Request::Write, at_once: stepped::COUNTERS, requests: 2048 },
    Load { name: "64 new entities at once", request: Request::Create, at_once: stepped::COUNTERS, requests: 1024 },
    Load { name: "lone write to 100 KB", request: Request::ChangeLarge, at_once: 1, requests: 128 },
    Load { name: "lone script with relatives", request: Request::WithRelatives, at_once: 1, requests: 256 },
    Load {
        name: "64 scripts with relatives at once",
        request: Request::WithRelatives,
        at_once: stepped::COUNTERS,
        requests: 1024,
    },
];

/// Figures of the gateway, of all nodes together, and of all their workers for scripts.
type ByProgram<T> = [T; 3];
const PROGRAMS: ByProgram<&str> = ["gateway", "nodes", "workers"];

/// Time after the writes in which replicas apply them, and stores write a checkpoint.
const AFTERMATH: Duration = Duration::from_secs(1);

/// The cost of one request in one program.
#[derive(Debug)]
struct Row {
    load: &'static str,
    program: &'static str,
    counts: Counts,
    wake_ups: f64,
}

/// Returns whether the budget is kept.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    let budget = options.budget.as_deref().map(Budget::read).transpose()?;
    if let Some(folder) = options.write_budget.as_deref().and_then(Path::parent) {
        let exists = folder.as_os_str().is_empty() || folder.is_dir();
        ensure!(exists, "--write-budget: there is no folder {}", folder.display());
    }
    callgrind::check_installed()?;
    let out = Output::prepare(&options.out)?.work;
    let rows =
        rows(options, &out).with_context(|| format!("nothing was counted; the logs are in {}", out.display()))?;
    let (text, report) = (render(&rows), out.join("cost.md"));
    crate::write(&report, &text)?;
    println!("\n{text}\nwritten to {}, beside the logs and callgrind's profiles", report.display());
    let measured = Budget::of(&rows);
    if let Some(path) = &options.write_budget {
        crate::write(path, &measured.to_json()?)?;
    }
    let Some(budget) = budget else { return Ok(true) };
    let (text, is_kept) = budget.judge(&measured);
    println!("\n{text}");
    Ok(is_kept)
}

fn rows(options: &Options, out: &Path) -> Result<Vec<Row>> {
    let programs = Programs::find(options)?;
    println!("counting wake-ups");
    let wake_ups = count_wake_ups(Stepped::start(&programs, options, Tool::None, &out.join("native"))?)?;
    for (load, [gateway, nodes, workers]) in LOADS.iter().zip(&wake_ups) {
        println!("{}: {gateway:.1} in the gateway, {nodes:.1} in the nodes, {workers:.1} in the workers", load.name);
    }
    println!("starting under callgrind");
    let counts = count_work(Stepped::start(&programs, options, Tool::Callgrind, &out.join("callgrind"))?)?;
    let row = |load: usize, program: usize| Row {
        load: LOADS[load].name,
        program: PROGRAMS[program],
        counts: counts[load][program],
        wake_ups: wake_ups[load][program],
    };
    let of_load = |load: usize| (0..LOADS[load].programs().len()).map(move |program| row(load, program));
    Ok((0..LOADS.len()).flat_map(of_load).collect())
}

/// Creates the counters, and lets buffers and caches grow.
fn warm_up(cluster: &mut Stepped) -> Result<()> {
    for load in LOADS.iter().rev().filter(|load| matches!(load.request, Request::Read | Request::Write)) {
        cluster.send(Load { requests: stepped::COUNTERS, ..*load })?;
    }
    cluster.pass(AFTERMATH)
}

fn count_wake_ups(mut cluster: Stepped) -> Result<Vec<ByProgram<f64>>> {
    warm_up(&mut cluster)?;
    let count = |load: &Load| {
        cluster.prepare(*load)?;
        let before = cluster.wake_ups()?;
        cluster.send(*load)?;
        let after = cluster.wake_ups()?;
        Ok(std::array::from_fn(|program| (after[program] - before[program]) / load.requests as f64))
    };
    LOADS.iter().map(count).collect()
}

fn count_work(mut cluster: Stepped) -> Result<Vec<ByProgram<Counts>>> {
    warm_up(&mut cluster)?;
    cluster.dump("start")?;
    let idle = idle_work(&mut cluster)?;
    let count = |load: &Load| {
        println!("counting: {}", load.name);
        if cluster.prepare(*load)? {
            cluster.dump("preparation")?;
        }
        let workers = cluster.workers();
        cluster.send(*load)?;
        let mut idle = idle;
        if load.request != Request::Read {
            cluster.pass(AFTERMATH)?;
        } else {
            idle = ByProgram::default();
        }
        ensure!(cluster.workers() == workers, "a worker has started or ended during `{}`", load.name);
        ensure!(
            load.request != Request::WithRelatives || !workers.is_empty(),
            "no worker was found; the kernel must list children in /proc, as with CONFIG_PROC_CHILDREN"
        );
        let spent = cluster.dump(load.name)?;
        Ok(std::array::from_fn(|program| (spent[program] - idle[program]) / load.requests as f64))
    };
    LOADS.iter().map(count).collect()
}

/// The work of the quietest of three spans without requests. In some, nodes gossip a change, which is no regular work.
fn idle_work(cluster: &mut Stepped) -> Result<ByProgram<Counts>> {
    let span = |_| cluster.pass(AFTERMATH).and_then(|()| cluster.dump("idle"));
    let mut spans = (0..3).map(span).collect::<Result<Vec<_>>>()?;
    spans.sort_by(|[_, nodes, _], [_, others, _]| nodes.allocations.total_cmp(&others.allocations));
    Ok(spans[0])
}

fn render(rows: &[Row]) -> String {
    let mut text = String::from("| per request | program | instructions | allocations | system calls | wake-ups |\n");
    text.push_str("| --- | --- | ---: | ---: | ---: | ---: |\n");
    for Row { load, program, counts: Counts { instructions, allocations, system_calls }, wake_ups } in rows {
        let _ = writeln!(
            text,
            "| {load} | {program} | {instructions:.0} | {allocations:.1} | {system_calls:.1} | {wake_ups:.1} |"
        );
    }
    text
}
