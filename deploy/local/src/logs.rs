//! The command `logs`: prints the recent decisions of all nodes, with the lines that their kinds have logged. It asks
//! the admin port of a gateway.

use std::time::Duration;

use anyhow::{bail, ensure};
use berth_shared::seam::Seams;
use berth_shared::views::activity_page::{Decision, PATH, Page};
use berth_shared::views::activity_view::{Call, Outcome, REPORTS_MAX, Report};
use clap::Args;
use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::admin_port::{Access, Address, Error, ask};
use crate::known_kinds;
use crate::output::{self, Reader};

const HINT: &str = "Give the admin port of a gateway with --url URL";
const POLL_PAUSE: Duration = Duration::from_millis(500);
const KEEPS_SOME: &str = "these nodes keep only the decisions and calls that have failed, were slow, or have logged";
const GAP: &str = "some decisions were left out, because there were too many";

/// Prints recent decisions and HTTP calls, with their outcomes, times and log lines. It needs the role admin.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// Keep printing new decisions.
    #[arg(long, short)]
    follow: bool,
    /// Only decisions of this kind.
    #[arg(long)]
    kind: Option<String>,
    /// Only decisions of entities with this id.
    #[arg(long)]
    id: Option<String>,
    /// Only decisions with this outcome.
    #[arg(long, value_parser = Outcome::ALL.map(Outcome::as_str))]
    outcome: Option<String>,
    /// Only decisions with this trace id.
    #[arg(long)]
    trace: Option<String>,
    /// Print one JSON object per decision.
    #[arg(long)]
    json: bool,
    /// The admin port of a gateway.
    #[arg(long = "url", value_name = "URL", default_value = "http://127.0.0.1:8090")]
    address: Address,
    #[command(flatten)]
    access: Access,
}

pub(crate) async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let (seams, Arguments { address, access, .. }) = (Seams::system(), arguments);
    let (mut cursor, mut told) = (None::<String>, Vec::<String>::new());
    loop {
        let (path, is_first) = (arguments.path(cursor.as_deref()), cursor.is_none());
        let (decisions, remarks) =
            match ask(&seams, address, access, HINT, async |port| port.get::<Page>(&path).await).await {
                Ok(Page { decisions, cursor: next, has_gap, keeps_all, unanswered: mut remarks }) => {
                    cursor = Some(next);
                    remarks.extend((!keeps_all).then(|| KEEPS_SOME.to_owned()));
                    remarks.extend(has_gap.then(|| GAP.to_owned()));
                    (decisions, remarks)
                }
                // Following outlasts a restart of the gateway, but not the loss of the role.
                Err(error) if cursor.is_some() && !matches!(error, Error::Problem(_)) => {
                    (Vec::new(), vec![error.to_string()])
                }
                Err(Error::Refused { status: StatusCode::NOT_FOUND, .. }) => {
                    bail!("{address} is not the admin port of a gateway; by default, that is 8090")
                }
                Err(error) => return Err(error.into()),
            };

        remarks.iter().filter(|remark| !told.contains(*remark)).for_each(|remark| eprintln!("berth: {remark}"));
        told = remarks;
        if is_first && decisions.is_empty() {
            // The cursor has a part for each node that has answered.
            let has_answers = cursor.as_deref().is_some_and(|cursor| !cursor.is_empty());
            arguments.explain_empty_result(&seams, has_answers).await?;
        }
        for decision in &decisions {
            let text = if arguments.json { serde_json::to_string(decision)? } else { shown(decision) };
            if output::line(&text)? == Reader::Gone {
                return Ok(());
            }
        }

        if !arguments.follow {
            return Ok(());
        }
        seams.spawner.sleep(POLL_PAUSE).await;
    }
}

impl Arguments {
    /// Fails if the result is empty because of a mistyped kind, or because no node has answered. Following outlasts the latter.
    async fn explain_empty_result(&self, seams: &Seams, has_answers: bool) -> anyhow::Result<()> {
        let Self { address, access, .. } = self;
        if !has_answers {
            ensure!(self.follow, "no node answers the gateway at {address}; see `berth status`");
            return Ok(());
        }

        if let Some(kind) = &self.kind {
            known_kinds::check(seams, address, access, kind, &format!("no decision at {address} matches")).await?;
        }
        if self.id.as_ref().is_some_and(|id| id.contains('/')) {
            eprintln!("berth: no recent decision has this id. If it begins with the kind, pass that as --kind instead");
        } else {
            eprintln!("berth: no recent decision at {address} matches");
        }
        Ok(())
    }

    /// The first request gets the gateway's default number of decisions, and later ones all that are new.
    fn path(&self, cursor: Option<&str>) -> String {
        let limit = cursor.map(|_| REPORTS_MAX.to_string());
        let parameters = [
            ("kind", self.kind.as_deref()),
            ("id", self.id.as_deref()),
            ("outcome", self.outcome.as_deref()),
            ("trace", self.trace.as_deref()),
            ("after", cursor),
            ("limit", limit.as_deref()),
        ];
        let pairs = parameters
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", utf8_percent_encode(value?, NON_ALPHANUMERIC))));
        format!("{PATH}?{}", pairs.collect::<Vec<_>>().join("&"))
    }
}

/// One line for the decision, and indented ones for its log and its failure.
fn shown(Decision { report, call, .. }: &Decision) -> String {
    let mut details: Vec<_> =
        report.lines.iter().map(|line| format!("{}: {}", line.level.as_str(), line.text)).collect();
    if let Some(failure) = &report.failure {
        details.extend([failure.message.as_ref().unwrap_or(&failure.summary).clone(), failure.stack.clone()]);
    }

    // Ids and lines come from users, and must not steer the terminal.
    let plain = |text: &str| text.replace(char::is_control, " ");
    let mut lines = vec![plain(&headline(report, call.as_ref()))];
    lines.extend(details.iter().flat_map(|detail| detail.lines()).map(plain));
    lines.join("\n    ")
}

fn headline(report: &Report, call: Option<&Call>) -> String {
    let Report { kind, id, command, times, .. } = report;
    let time = jiff::Timestamp::from_microsecond(report.time_micros.cast_signed()).unwrap_or_default();
    let (cause, outcome) = (report.cause.as_str(), report.outcome.as_str());
    let reason = report.reason.as_ref().map_or_default(|reason| format!(" {reason}"));
    let sender = report.sender.as_ref().map_or_default(|sender| format!(" from {sender}"));
    let trace = report.trace.as_ref().map_or_default(|trace| format!("  trace {trace}"));
    let [total, wait, load, decide, commit] = [
        times.total_micros(),
        times.waiting_micros,
        times.loading_micros,
        times.deciding_micros,
        times.committing_micros,
    ]
    .map(|micros| micros as f64 / 1000.0);

    let (subject, details) = match call {
        Some(Call { endpoint, status, attempts }) => {
            let status = status.map_or_else(|| "no response".to_owned(), |status| format!("status {status}"));
            let noun = if *attempts == 1 { "attempt" } else { "attempts" };
            (format!("call to {endpoint}"), format!("{status}, {attempts} {noun}"))
        }
        None => (
            format!("{cause} {command}{sender}"),
            format!("wait {wait:.1}, load {load:.1}, decide {decide:.1}, commit {commit:.1}"),
        ),
    };
    format!("{time:.3}  {kind}/{id}  {subject}  {outcome}{reason}  {total:.1} ms ({details}){trace}")
}
