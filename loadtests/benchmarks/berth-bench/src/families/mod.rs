//! Measures what a command costs that changes three entities of a family: against one that changes one, and against the same
//! transaction on PostgreSQL, alone and with two standbys. Both commands go to issues that exist, which are spread evenly over
//! the tenants.

pub(crate) mod postgres;
mod table;

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use self::table::{Case, Row, Server};
use crate::builds::Build;
use crate::client::Connection;
use crate::output::Output;
use crate::postgres::Database;
use crate::processes::Programs;
use crate::wrk::{self, Load, Measured};
use crate::{Options, Postgres, machine};

const KINDS: &str = include_str!("kinds.js");
/// Issues for each number of tenants.
const ISSUES: u32 = 1000;
/// More than any run spends.
pub(crate) const CREDITS: u64 = 1_000_000_000_000;

/// Returns whether all requests succeeded. A missed target is only reported.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    wrk::check_installed()?;
    let database =
        Database::programs().context("PostgreSQL is not installed: it is the Debian package `postgresql`")?;
    let out = Output::prepare(&options.out)?.work;
    let builds = Build::all(Programs::find(options)?, options)?;
    let names: Vec<_> = builds.iter().map(|build| build.name.as_str()).collect();
    let heading = format!("{}\n{}\n", machine::describe(&out)?, machine::fdatasync_latency(&out)?);
    println!("{heading}");

    let with_scripts = |programs: &mut Programs| programs.node.set_default("BERTH_SCRIPTS__ENABLED", "true");
    let clusters = builds.iter().map(|build| build.start(&out, with_scripts)).collect::<Result<Vec<_>>>()?;
    builds.iter().try_for_each(|build| crate::client::deploy(build.port() + 1, &modules()))?;
    let (alone, replicated) =
        (Postgres::start(&database, options, &out)?, Postgres::with_standbys(&database, options, &out)?);
    let reach = |server| match server {
        Server::Berth(build) => (builds[build].port(), clusters[build].processes()),
        Server::Postgres => (alone.port, alone.processes()),
        Server::WithStandbys => (replicated.port, replicated.processes()),
    };

    let (cases, mut rows) = (Case::all(builds.len()), Vec::new());
    for (set, &tenants) in options.tenants.iter().enumerate() {
        let mut once_per_server = cases.iter().filter(|case| case.changes_three);
        once_per_server.try_for_each(|case| fill(reach(case.server).0, set, tenants))?;
        rows.extend(options.connections.iter().map(|&connections| Row { set, tenants, connections, runs: Vec::new() }));
    }

    let (report, mut text) = (out.join("families.md"), String::new());
    for round in 1..=options.rounds {
        for row in &mut rows {
            for case in crate::in_round(&cases, round) {
                let (name, Row { tenants, connections, .. }) = (case.name(&names), &*row);
                let measured = run(options, case, row, reach(case.server), &out)
                    .with_context(|| format!("the case \"{name}\" failed with {connections} connections"))?;
                println!("round {round}: {tenants:>4} tenants, {connections:>3} {name:<42} {measured}");
                row.runs.push((case, measured));
            }
        }
        text = table::render(&names, &rows);
        crate::write(&report, &format!("{heading}\n{round} of {} rounds\n\n{text}", options.rounds))?;
    }
    println!("\n{text}\nwritten to {}", report.display());
    Ok(rows.iter().flat_map(|row| &row.runs).all(|(_, measured)| measured.errors == 0))
}

fn run(options: &Options, case: Case, row: &Row, (port, processes): (u16, Vec<u32>), out: &Path) -> Result<Measured> {
    let Row { set, tenants, connections, .. } = *row;
    let command = if case.changes_three { "number" } else { "count" };
    let path = format!(r#"/v1/entities/org.issue/{set}-" .. number % {tenants} .. "/" .. number .. "/{command}"#);
    let load = Load { name: command, method: "POST", path: &path, count: ISSUES, keys: "" };
    crate::pause(crate::BETWEEN_CASES);
    wrk::measure(load.command(options, port, connections, out)?, &processes)
}

/// The kinds, as the modules of a deployment.
pub(crate) fn modules() -> Value {
    let export = |name: &str| format!("export {{ {name} as default }} from \"./shared.js\";");
    json!({ "shared.js": KINDS, "org.js": export("org"), "project.js": export("project"), "issue.js": export("issue") })
}

/// Creates the tenants and issues of one set.
fn fill(port: u16, set: usize, tenants: u32) -> Result<()> {
    let orgs = (0..tenants).map(|tenant| (format!("org/{set}-{tenant}/add"), CREDITS));
    let issues = (0..ISSUES).map(|issue| (format!("org.issue/{set}-{}/{issue}/count", issue % tenants), 1));
    let mut connection = Connection::open(port)?;
    for (path, by) in orgs.chain(issues) {
        let (status, answer) =
            connection.send("POST", &format!("/v1/entities/{path}"), &json!({ "by": by }).to_string())?;
        ensure!(status == 200, "POST {path} at port {port} was answered with {status}: {answer}");
    }
    Ok(())
}
