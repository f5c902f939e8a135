//! Compares batches of 100 with single requests: commands per second over the same eight connections, and the processor time of
//! gateway and nodes for each read and command of one sequential client. Both ways use the same client, a thread per connection.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::Options;
use crate::client::{self, Connection};
use crate::machine::{self, CpuTime};
use crate::output::Output;
use crate::processes::{Berth, Programs};
use crate::spread::Spread;

const ITEMS: u32 = 100;
const CONNECTIONS: u32 = 8;
/// The targets for batches: this many times the rate of single commands, and at most this share of their processor time.
const RATE_RATIO_MIN: f64 = 3.0;
const TIME_RATIO_MAX: f64 = 0.4;
const ADD: &str = r#"{"by":1}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Figure {
    Rate,
    CommandTime,
    ReadTime,
}

/// Sends requests, and counts the commands that were acknowledged.
struct Load<'a> {
    options: &'a Options,
    processes: Vec<u32>,
    commands: u64,
}

/// A missed target is only reported, because a short run on a busy machine proves nothing.
pub(crate) fn measure(options: &Options) -> Result<bool> {
    ensure!(options.counters >= ITEMS, "--batches needs at least {ITEMS} counters");
    let out = Output::prepare(&options.out)?.work;
    let mut text = format!("{}\n\n", machine::describe(&out)?);
    let berth = Berth::start(&Programs::find(options)?, options, &out)?;
    client::create_counters(options.port, options.counters)?;
    let mut load = Load { options, processes: berth.processes(), commands: options.counters.into() };

    text.push_str("| figure | singly | in batches of 100 | ratio | target |\n| --- | ---: | ---: | ---: | --- |\n");
    for (figure, name) in [
        (Figure::Rate, "commands/s over 8 connections"),
        (Figure::CommandTime, "processor µs per sequential command"),
        (Figure::ReadTime, "processor µs per sequential read"),
    ] {
        let mut values = [Vec::new(), Vec::new()];
        for round in 1..=options.rounds {
            for is_batched in crate::in_round(&[false, true], round) {
                crate::pause(crate::BETWEEN_CASES);
                values[usize::from(is_batched)].push(load.measure(figure, is_batched)?);
            }
        }

        let [single, batched] = values.each_ref().map(|values| values.iter().copied());
        let ratio = Spread::of_ratios(batched.clone(), single.clone()).context("there was no round")?;
        let (single, batched) = Spread::of(single).zip(Spread::of(batched)).context("there was no round")?;
        let (is_met, target) = match figure {
            Figure::Rate => (ratio.median >= RATE_RATIO_MIN, format!("at least {RATE_RATIO_MIN}")),
            _ => (ratio.median <= TIME_RATIO_MAX, format!("at most {TIME_RATIO_MAX}")),
        };
        let verdict = if is_met { "met" } else { "missed" };
        let _ = writeln!(text, "| {name} | {single} | {batched} | {ratio:.2} | {target}: {verdict} |");
    }

    load.check_counters()?;
    crate::write(&out.join("batches.md"), &text)?;
    println!("{text}\nwritten to {}", out.join("batches.md").display());
    Ok(true)
}

impl Load<'_> {
    fn measure(&mut self, figure: Figure, is_batched: bool) -> Result<f64> {
        let (options, is_read) = (self.options, figure == Figure::ReadTime);
        let connections = if figure == Figure::Rate { CONNECTIONS } else { 1 };
        let work = |thread| send(options, thread * options.counters / connections, is_read, is_batched);

        let begun = crate::now();
        let (sent, spent) = CpuTime::during(&self.processes, || crate::on_threads(connections, work));
        let (sent, took): (u32, _) = (sent?.into_iter().sum(), begun.elapsed());
        if !is_read {
            self.commands += u64::from(sent);
        }

        Ok(match figure {
            Figure::Rate => f64::from(sent) / took.as_secs_f64(),
            _ => spent.total_seconds() * 1e6 / f64::from(sent),
        })
    }

    /// Fails unless each acknowledged command has taken effect once.
    fn check_counters(&self) -> Result<()> {
        let (mut connection, mut sum) = (Connection::open(self.options.port)?, 0);
        for number in 0..self.options.counters {
            let (_, answer) = connection.send("GET", &format!("/v1/entities/counter/bench-{number}"), "")?;
            let value = serde_json::from_str::<Value>(&answer)?["state"]["value"].as_u64();
            sum += value.with_context(|| format!("a counter was answered with {answer}"))?;
        }
        ensure!(sum == self.commands, "{} commands were acknowledged, but the counters add up to {sum}", self.commands);
        Ok(())
    }
}

/// Goes through the counters from `first` on, for the time of one measurement. Returns the number of reads or commands.
fn send(options: &Options, first: u32, is_read: bool, is_batched: bool) -> Result<u32> {
    let (method, command, body) = if is_read { ("GET", "", "") } else { ("POST", "/add", ADD) };
    let path = |number: u32| format!("/v1/entities/counter/bench-{}{command}", (first + number) % options.counters);
    let member = if is_read { String::new() } else { format!(r#","body":{body}"#) };
    let item = |number| format!(r#"{{"method":"{method}","path":"{}"{member}}}"#, path(number));
    let batch_path = if is_read { "/v1/batch/reads" } else { "/v1/batch/commands" };

    let (mut connection, begun, mut sent) = (Connection::open(options.port)?, crate::now(), 0);
    while begun.elapsed() < Duration::from_secs(options.seconds.into()) {
        if is_batched {
            let items: Vec<String> = (sent..sent + ITEMS).map(&item).collect();
            let (_, answer) =
                connection.send("POST", batch_path, &format!(r#"{{"requests":[{}]}}"#, items.join(",")))?;
            let successes = answer.matches(r#"{"status":200,"#).count();
            ensure!(successes == items.len(), "a batch was answered with {answer}");
            sent += ITEMS;
        } else {
            let (status, answer) = connection.send(method, &path(sent), body)?;
            ensure!(status == 200, "{method} {} was answered with {status}: {answer}", path(sent));
            sent += 1;
        }
    }
    Ok(sent)
}
