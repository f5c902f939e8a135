//! Renders the measurements as a Markdown table: medians and ranges over the rounds, and ratios to the other servers
//! within each round.

use std::fmt::Write;
use std::time::Duration;

use clap::ValueEnum;

use crate::machine::FlushLatency;
use crate::profile::Profile;
use crate::spread::Spread;
use crate::wrk::Measured;

/// A workload and the server that it runs against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// Reads from the handler that returns a constant.
    Constant,
    /// Reads of many counters.
    Reads,
    /// The same from the service on PostgreSQL.
    PostgresReads,
    /// Durable writes to many counters.
    Writes,
    /// The same by the service on PostgreSQL.
    PostgresWrites,
    /// Durable writes to many counters, each with a client's idempotency key.
    KeyedWrites,
    /// Durable writes to many counters, each with a sequence number.
    SequencedWrites,
    /// Durable writes to one counter.
    Hot,
    /// The same by the service on PostgreSQL.
    PostgresHot,
    /// Messages between entities, those of transfers, and the time from a command to the effect of its message.
    Messages,
    #[value(skip)]
    PekkoReads,
    #[value(skip)]
    PekkoWrites,
    #[value(skip)]
    PekkoHot,
}

/// The server under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Constant,
    Berth,
    Postgres,
    Pekko,
}

#[derive(Debug)]
pub(crate) struct Report {
    machine: String,
    flush_before: FlushLatency,
    flush_after: Option<FlushLatency>,
    load: String,
    /// Share of one core per idle node.
    idle: Option<f64>,
    owner_changes: Option<u64>,
    /// Pauses of hand-offs, ascending.
    pauses: Vec<Duration>,
    runs: Vec<Run>,
    profiles: Vec<(Case, u32, Profile)>,
}

#[derive(Debug)]
struct Run {
    case: Case,
    connections: u32,
    measured: Measured,
}

impl Case {
    /// All but those that only `--race` measures.
    pub(crate) const ALL: [Self; 10] = [
        Self::Constant,
        Self::Reads,
        Self::PostgresReads,
        Self::Writes,
        Self::PostgresWrites,
        Self::KeyedWrites,
        Self::SequencedWrites,
        Self::Hot,
        Self::PostgresHot,
        Self::Messages,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Constant => "constant",
            Self::Reads => "reads",
            Self::PostgresReads => "postgres-reads",
            Self::Writes => "writes",
            Self::PostgresWrites => "postgres-writes",
            Self::KeyedWrites => "keyed-writes",
            Self::SequencedWrites => "sequenced-writes",
            Self::Hot => "hot",
            Self::PostgresHot => "postgres-hot",
            Self::Messages => "messages",
            Self::PekkoReads => "pekko-reads",
            Self::PekkoWrites => "pekko-writes",
            Self::PekkoHot => "pekko-hot",
        }
    }

    pub(crate) fn server(self) -> Server {
        match self {
            Self::Constant => Server::Constant,
            Self::Reads | Self::Writes | Self::KeyedWrites | Self::SequencedWrites | Self::Hot | Self::Messages => {
                Server::Berth
            }
            Self::PostgresReads | Self::PostgresWrites | Self::PostgresHot => Server::Postgres,
            Self::PekkoReads | Self::PekkoWrites | Self::PekkoHot => Server::Pekko,
        }
    }

    /// The same workload on PostgreSQL.
    fn by_postgres(self) -> Option<Self> {
        match self {
            Self::Reads => Some(Self::PostgresReads),
            Self::Writes => Some(Self::PostgresWrites),
            Self::Hot => Some(Self::PostgresHot),
            _ => None,
        }
    }

    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Constant => "constant handler",
            Self::Reads => "reads",
            Self::PostgresReads => "reads, PostgreSQL",
            Self::Writes => "durable writes",
            Self::PostgresWrites => "durable writes, PostgreSQL",
            Self::KeyedWrites => "writes with a client's key",
            Self::SequencedWrites => "writes with a sequence number",
            Self::Hot => "one hot entity",
            Self::PostgresHot => "one hot entity, PostgreSQL",
            Self::Messages => "messages",
            Self::PekkoReads => "reads, Pekko",
            Self::PekkoWrites => "durable writes, Pekko",
            Self::PekkoHot => "one hot entity, Pekko",
        }
    }
}

impl Report {
    pub(crate) fn new(machine: String, flush: FlushLatency, threads: u32, seconds: u32) -> Self {
        let load = format!("wrk on {threads} threads, {seconds} s per run, same machine");
        Self {
            machine,
            flush_before: flush,
            flush_after: None,
            load,
            idle: None,
            owner_changes: None,
            pauses: Vec::new(),
            runs: Vec::new(),
            profiles: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, case: Case, connections: u32, measured: Measured) {
        self.runs.push(Run { case, connections, measured });
    }

    pub(crate) fn idle(&mut self, share: f64) {
        self.idle = Some(share);
    }

    pub(crate) fn owner_changes(&mut self, count: u64) {
        self.owner_changes = Some(count);
    }

    pub(crate) fn hand_offs(&mut self, pauses: &[Duration]) {
        self.pauses = pauses.to_vec();
    }

    pub(crate) fn flush_after(&mut self, flush: FlushLatency) {
        self.flush_after = Some(flush);
    }

    pub(crate) fn add_profile(&mut self, case: Case, connections: u32, profile: Profile) {
        self.profiles.push((case, connections, profile));
    }

    /// True if there are runs and no request failed in them.
    pub(crate) fn is_clean(&self) -> bool {
        !self.runs.is_empty() && self.runs.iter().all(|run| run.measured.errors == 0)
    }

    pub(crate) fn render(&self) -> String {
        let mut text = format!("{}\n{}\n{}", self.machine, self.load, self.flush_before);
        if let Some(after) = &self.flush_after {
            let _ = write!(text, "; after the runs: p50 {:.0} µs, p99 {:.0} µs", after.p50_micros, after.p99_micros);
        }
        if let Some(idle) = self.idle {
            let _ = write!(text, "\nAn idle node takes {:.1} % of one core.", idle * 100.0);
        }
        if let Some(count) = self.owner_changes {
            let _ = write!(text, "\nElections and hand-offs during the runs: {count}.");
        }
        if let count @ 1.. = self.pauses.len() {
            // By nearest rank, so that the p99 of fewer than 100 pauses is the longest.
            let [p50, p99] = [50, 99].map(|percent| self.pauses[(count * percent).div_ceil(100) - 1].as_millis());
            let _ = write!(text, "\nWrites paused for {p50} ms (p50) and {p99} ms (p99) in {count} hand-offs.");
        }
        text.push_str("\n\n| connections | case | requests/s | min – max | × PostgreSQL | × constant | p50 µs | × PostgreSQL | p99 µs | server CPU µs (user + kernel) | errors |\n");
        text.push_str("| ---: | --- | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: | ---: |\n");
        let mut connections: Vec<u32> = self.runs.iter().map(|run| run.connections).collect();
        connections.sort_unstable();
        connections.dedup();
        for connections in connections.iter().copied() {
            for case in Case::ALL {
                self.render_row(&mut text, case, connections);
            }
        }
        for case in [Case::KeyedWrites, Case::SequencedWrites] {
            text.extend(connections.iter().filter_map(|connections| self.ratio_to_plain_writes(case, *connections)));
        }
        text.extend(connections.into_iter().filter_map(|connections| self.messages_to_writes(connections)));
        if !self.is_clean() {
            text.push_str("\nSome requests failed: the figures do not count.\n");
        }
        for (case, connections, profile) in &self.profiles {
            render_profile(&mut text, *case, *connections, profile);
        }
        text
    }

    /// Adds nothing if the case was not measured.
    fn render_row(&self, text: &mut String, case: Case, connections: u32) {
        let rate = |measured: &Measured| measured.requests_per_second;
        let Some(Spread { median, lowest, highest }) = Spread::of(self.of(case, connections).map(rate)) else { return };
        let value = |of: fn(&Measured) -> f64| self.median(case, connections, of).unwrap_or_default();
        let ratio = |to: Option<Case>, of: fn(&Measured) -> f64| {
            let rounds = |case| self.of(case, connections).map(of);
            let ratios = to.and_then(|to| Spread::of_ratios(rounds(case), rounds(to)));
            ratios.map_or("–".to_owned(), |ratios| format!("{ratios:.2}"))
        };
        let constant = (case.server() == Server::Berth).then_some(Case::Constant);
        let errors: u64 = self.of(case, connections).map(|measured| measured.errors).sum();
        let _ = writeln!(
            text,
            "| {connections} | {} | {median:.0} | {lowest:.0} – {highest:.0} | {} | {} | {:.0} | {} | {:.0} | {:.1} + {:.1} | {errors} |",
            case.describe(),
            ratio(case.by_postgres(), rate),
            ratio(constant, rate),
            value(|m| m.p50_micros),
            ratio(case.by_postgres(), |m| m.p50_micros),
            value(|m| m.p99_micros),
            value(|m| m.server_user_micros),
            value(|m| m.server_kernel_micros),
        );
    }

    /// Compares other writes with plain ones, if both were measured.
    fn ratio_to_plain_writes(&self, case: Case, connections: u32) -> Option<String> {
        let rate = |case| self.median(case, connections, |measured| measured.requests_per_second);
        let ratio = rate(case)? / rate(Case::Writes)?;
        Some(format!("\n{connections} connections: {} {ratio:.2} × those without\n", case.describe()))
    }

    /// Compares messages with writes, if both were measured.
    fn messages_to_writes(&self, connections: u32) -> Option<String> {
        let ratio = |of: fn(&Measured) -> f64| {
            Some(self.median(Case::Messages, connections, of)? / self.median(Case::Writes, connections, of)?)
        };
        let (rate, time) = (ratio(|m| m.requests_per_second)?, ratio(|m| m.p50_micros)?);
        Some(format!(
            "\n{connections} connections: messages/s {rate:.2} × writes/s, effect {time:.2} × a write's p50\n"
        ))
    }

    fn of(&self, case: Case, connections: u32) -> impl Iterator<Item = &Measured> {
        let runs = self.runs.iter().filter(move |run| run.case == case && run.connections == connections);
        runs.map(|run| &run.measured)
    }

    fn median(&self, case: Case, connections: u32, of: impl Fn(&Measured) -> f64) -> Option<f64> {
        Spread::of(self.of(case, connections).map(of)).map(|spread| spread.median)
    }
}

fn render_profile(text: &mut String, case: Case, connections: u32, profile: &Profile) {
    let _ = writeln!(
        text,
        "\n{} with {connections} connections: the server used {:.2} s of CPU time",
        case.describe(),
        profile.seconds
    );
    let list = |shares: &[(String, f64)]| {
        shares.iter().map(|(name, share)| format!("{name} {:.1} %", share * 100.0)).collect::<Vec<_>>().join(", ")
    };
    let _ = writeln!(text, "by thread: {}", list(&profile.threads));
    if profile.parts.is_empty() {
        return;
    }
    text.push_str("\n| part | share of CPU |\n| --- | ---: |\n");
    for (part, share) in &profile.parts {
        let _ = writeln!(text, "| {part} | {:.1} % |", share * 100.0);
    }
    text.push_str("\nlargest symbols:\n\n");
    for (symbol, share) in &profile.symbols {
        let _ = writeln!(text, "- {:.1} % `{symbol}`", share * 100.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(requests_per_second: f64, errors: u64) -> Measured {
        Measured {
            requests_per_second,
            p50_micros: 100.0,
            p99_micros: 900.0,
            max_micros: 1_000.0,
            errors,
            server_user_micros: 10.0,
            server_kernel_micros: 5.0,
        }
    }

    fn report() -> Report {
        let flush = FlushLatency { p50_micros: 155.0, p99_micros: 400.0 };
        Report::new("a machine".into(), flush, 2, 8)
    }

    #[test]
    fn rows_show_medians_spread_and_ratios_at_the_same_connections() {
        let mut report = report();
        for rate in [100_000.0, 90_000.0, 110_000.0] {
            report.add(Case::Constant, 8, measured(rate, 0));
        }
        for rate in [40_000.0, 50_000.0] {
            report.add(Case::Reads, 8, measured(rate, 0));
        }
        for rate in [40_000.0, 25_000.0] {
            report.add(Case::PostgresReads, 8, measured(rate, 0));
        }
        report.add(Case::PostgresReads, 64, measured(1.0, 0));
        let text = report.render();
        assert!(text.contains("| 8 | constant handler | 100000 | 90000 – 110000 | – | – | 100 | – |"), "{text}");
        let rates = "| 8 | reads | 45000 | 40000 – 50000 | 1.50 (1.00 – 2.00) | 0.48 (0.40 – 0.56) |";
        assert!(text.contains(&format!("{rates} 100 | 1.00 (1.00 – 1.00) | 900 | 10.0 + 5.0 | 0 |")), "{text}");
        assert!(text.contains("| 64 | reads, PostgreSQL | 1 |"), "{text}");
        assert!(report.is_clean());
    }

    #[test]
    fn messages_are_compared_with_writes() {
        let mut report = report();
        report.add(Case::Messages, 8, Measured { p50_micros: 220.0, ..measured(500.0, 0) });
        assert!(!report.render().contains("writes/s"));
        report.add(Case::Writes, 8, measured(1_000.0, 0));
        assert!(report.render().contains("8 connections: messages/s 0.50 × writes/s, effect 2.20 × a write's p50"));
    }

    #[test]
    fn one_error_spoils_the_report() {
        let mut report = report();
        report.add(Case::Hot, 1, measured(1.0, 0));
        report.add(Case::Hot, 1, measured(1.0, 1));
        assert!(!report.is_clean());
        assert!(report.render().contains("Some requests failed"));
    }
}
