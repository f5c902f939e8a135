//! Measures what a command costs that changes three entities of a family: against one that changes one, and against the same
//! transaction on PostgreSQL. Both commands go to issues that exist, which are spread evenly over the tenants.

pub(crate) mod postgres;

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::client::Connection;
use crate::output::Output;
use crate::postgres::Database;
use crate::processes::{Berth, Programs};
use crate::spread::{Spread, shown};
use crate::wrk::{self, Load, Measured};
use crate::{Options, Postgres, machine};

const KINDS: &str = include_str!("kinds.js");
/// Issues for each number of tenants.
const ISSUES: u32 = 1000;
/// More than any run spends.
const CREDITS: u64 = 1_000_000_000_000;
/// The least rate of a command that changes three entities, as a share of the rate of one that changes one.
const TARGET: f64 = 0.4;
/// The columns of the table.
const CASES: [Case; 4] = [
    Case { name: "one entity", command: "count", is_berth: true },
    Case { name: "three entities", command: "number", is_berth: true },
    Case { name: "one row", command: "count", is_berth: false },
    Case { name: "three rows", command: "number", is_berth: false },
];

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    command: &'static str,
    is_berth: bool,
}

/// A row of the table, with the runs of each case in the order of the rounds.
struct Row {
    tenants: u32,
    connections: u32,
    runs: [Vec<Measured>; CASES.len()],
}

/// Returns whether all requests succeeded. A missed target is only reported.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    wrk::check_installed()?;
    let database =
        Database::programs().context("PostgreSQL is not installed: it is the Debian package `postgresql`")?;
    let out = Output::prepare(&options.out)?.work;
    let mut programs = Programs::find(options)?;
    programs.node.set_default("BERTH_SCRIPTS__ENABLED", "true");
    let heading = format!("{}\n{}\n", machine::describe(&out)?, machine::fdatasync_latency(&out)?);
    println!("{heading}");
    let (berth, postgres) = (Berth::start(&programs, options, &out)?, Postgres::start(&database, options, &out)?);
    deploy(options.port + 1)?;
    let mut rows = Vec::new();
    for (set, &tenants) in options.tenants.iter().enumerate() {
        CASES
            .iter()
            .filter(|case| case.command == "count")
            .try_for_each(|case| fill(case.port(options), set, tenants))?;
        let row = |&connections: &u32| (set, Row { tenants, connections, runs: Default::default() });
        rows.extend(options.connections.iter().map(row));
    }
    let (report, mut text) = (out.join("families.md"), String::new());
    for round in 1..=options.rounds {
        for (set, row) in &mut rows {
            // Every other round goes backwards, so that no case always follows the same one.
            for place in (0..CASES.len()).map(|place| if round % 2 == 1 { place } else { CASES.len() - 1 - place }) {
                let server = if CASES[place].is_berth { berth.processes() } else { postgres.processes() };
                let measured = CASES[place].run(options, *set, row, &server, &out)?;
                let Row { tenants, connections, .. } = row;
                println!("round {round}: {tenants:>4} tenants, {connections:>3} {:<15} {measured}", CASES[place].name);
                row.runs[place].push(measured);
            }
        }
        text = table(rows.iter().map(|(_, row)| row));
        crate::write(&report, &format!("{heading}\n{round} of {} rounds\n\n{text}", options.rounds))?;
    }
    println!("\n{text}\nwritten to {}", report.display());
    Ok(rows.iter().flat_map(|(_, row)| row.runs.iter().flatten()).all(|measured| measured.errors == 0))
}

impl Case {
    fn port(self, options: &Options) -> u16 {
        if self.is_berth { options.port } else { options.port + 3 }
    }

    fn run(self, options: &Options, set: usize, row: &Row, server: &[u32], out: &Path) -> Result<Measured> {
        let Self { name, command, .. } = self;
        let path =
            format!(r#"/v1/entities/org.issue/{set}-" .. number % {} .. "/" .. number .. "/{command}"#, row.tenants);
        let load = Load { name: command, method: "POST", path: &path, count: ISSUES, keys: "" };
        crate::pause(crate::BETWEEN_CASES);
        wrk::measure(load.command(options, self.port(options), row.connections, out)?, server)
            .with_context(|| format!("the case \"{name}\" failed with {} connections", row.connections))
    }
}

fn deploy(admin_port: u16) -> Result<()> {
    let export = |name: &str| format!("export {{ {name} as default }} from \"./shared.js\";");
    let modules = json!({ "shared.js": KINDS, "org.js": export("org"), "project.js": export("project"), "issue.js": export("issue") });
    crate::client::deploy(admin_port, &modules)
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

fn table<'a>(rows: impl Iterator<Item = &'a Row>) -> String {
    let mut text = format!(
        "Requests per second, as the median and the range of the rounds. The target for three entities to one is {TARGET}.\n\n\
         | tenants | connections | one entity | three entities | three to one | PostgreSQL, one row | PostgreSQL, three rows \
         | three entities to three rows | errors |\n|{}\n",
        " ---: |".repeat(9)
    );
    for Row { tenants, connections, runs } in rows {
        let rates = |place: usize| runs[place].iter().map(|measured| measured.requests_per_second);
        let [one, three, row, rows] = [0, 1, 2, 3].map(|place| shown(Spread::of(rates(place)), 0));
        let [to_one, to_rows] = [0, 3].map(|other| shown(Spread::of_ratios(rates(1), rates(other)), 2));
        let errors: u64 = runs.iter().flatten().map(|measured| measured.errors).sum();
        let _ = writeln!(
            text,
            "| {tenants} | {connections} | {one} | {three} | {to_one} | {row} | {rows} | {to_rows} | {errors} |"
        );
    }
    text
}
