//! Measures how the cost of a command grows with the relatives that it runs, and what the same command costs under
//! `berth --kinds`. One client sends one order at a time to one node.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::project::Project;
use super::shown;
use crate::Options;
use crate::client::Connection;
use crate::machine::{self, CpuTime};
use crate::output::Output;
use crate::processes::{Berth, Programs};
use crate::spread::Spread;

const FEW: u32 = 3;
const MANY: u32 = 30;
/// The most that each ratio should be.
const TARGET: f64 = 10.0;

/// A cluster that serves `relatives/shop.ts`.
struct Shop {
    port: u16,
    /// Of its node.
    admin_port: u16,
    processes: Vec<u32>,
}

/// Processor time per order, in milliseconds.
struct Cost {
    scripts: f64,
    whole: f64,
}

/// A missed target is only reported.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    let (out, port) = (Output::prepare(&options.out)?.work, options.port);
    let (mut programs, berth_program) = Programs::find_with_berth(options)?;
    let project = Project::install(&out, berth_program)?;
    programs.node.set_default("BERTH_SCRIPTS__ENABLED", "true");
    let cluster = Berth::start(&programs, &Options { nodes: 1, ..options.clone() }, &out)?;
    project.deploy("relatives", port + 1)?;
    let mut command = project.berth();
    command.args(["--kinds", "relatives", "--nodes", "1", "--data"]).arg(out.join("data/development"));
    for (option, offset) in [("--gateway-port", 3), ("--admin-port", 4), ("--node-port", 5)] {
        command.args([option, &(port + offset).to_string()]);
    }
    let local = project.serve(&mut command, port + 4, "development")?;
    let production = Shop { port, admin_port: port + 50, processes: cluster.processes() };
    let development = Shop { port: port + 3, admin_port: port + 5 + 90, processes: vec![local.id()] };

    let cases = [(&production, FEW), (&production, MANY), (&development, FEW)];
    let mut costs: [Vec<Cost>; 3] = Default::default();
    cases.iter().try_for_each(|(shop, lines)| shop.open(*lines))?;
    for round in 1..=options.rounds {
        for place in crate::in_round(&[0, 1, 2], round) {
            costs[place].push(cases[place].0.cost(cases[place].1, options.seconds)?);
        }
    }
    let (report, text) = (out.join("relatives.md"), format!("{}\n\n{}", machine::describe(&out)?, table(&costs)));
    crate::write(&report, &text)?;
    println!("{text}\nwritten to {}", report.display());
    Ok(true)
}

impl Shop {
    /// Waits until the kinds are served, and creates the entities of an order.
    fn open(&self, lines: u32) -> Result<()> {
        let (mut connection, begun) = (self.connect()?, crate::now());
        while order(&mut connection, 0).is_err() && begun.elapsed() < Duration::from_mins(1) {
            crate::pause(Duration::from_millis(200));
        }
        order(&mut connection, lines)
    }

    fn cost(&self, lines: u32, seconds: u32) -> Result<Cost> {
        let (mut connection, before) = (self.connect()?, self.script_seconds()?);
        let (orders, spent) = CpuTime::during(&self.processes, || {
            let (begun, mut orders) = (crate::now(), 0.0);
            while begun.elapsed().as_secs() < seconds.into() {
                order(&mut connection, lines)?;
                orders += 1.0;
            }
            anyhow::Ok(orders)
        });
        let (orders, scripts) = (orders?, self.script_seconds()? - before);
        Ok(Cost { scripts: scripts * 1e3 / orders, whole: spent.total_seconds() * 1e3 / orders })
    }

    fn connect(&self) -> Result<Connection> {
        Ok(Connection::with_timeout(self.port, Duration::from_mins(1))?.with_loopback_host())
    }

    fn script_seconds(&self) -> Result<f64> {
        let (_, page) = Connection::open(self.admin_port)?.with_loopback_host().send("GET", "/metrics", "")?;
        let series = page.lines().filter(|line| line.starts_with("berth_node_script_seconds_total"));
        let seconds: f64 = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum();
        ensure!(seconds > 0.0, "the node has not counted the time of its scripts");
        Ok(seconds)
    }
}

fn order(connection: &mut Connection, lines: u32) -> Result<()> {
    let lines: Vec<Value> = (0..lines).map(|line| json!({ "item": format!("item-{line}"), "quantity": 1 })).collect();
    let (status, answer) =
        connection.send("POST", "/v1/entities/shop/a/order", &json!({ "lines": lines }).to_string())?;
    ensure!(status == 200, "an order was answered with {status}: {answer}");
    Ok(())
}

fn table([few, many, development]: &[Vec<Cost>; 3]) -> String {
    let row = |name: &str, figure: fn(&Cost) -> f64| {
        let [one, other, third] = [few, many, development].map(|costs| shown(Spread::of(costs.iter().map(figure)), 2));
        let to_few = |costs: &[Cost]| shown(Spread::of_ratios(costs.iter().map(figure), few.iter().map(figure)), 1);
        format!("| {name} | {one} | {other} | {} | {third} | {} |\n", to_few(many), to_few(development))
    };
    format!(
        "Milliseconds of processor time per order, as the median and the range of the rounds. The target for each ratio is at most \
         {TARGET}.\n\n| | {FEW} relatives | {MANY} relatives | {MANY} to {FEW} | {FEW} under `--kinds` | `--kinds` to production |\n\
         | --- |{}\n{}{}",
        " ---: |".repeat(5),
        row("scripts", |cost| cost.scripts),
        row("all processes", |cost| cost.whole),
    )
}
