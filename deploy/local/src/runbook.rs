//! The command `runbook`: prints what the manual says to do about a finding. It needs no cluster.

use anyhow::Context;
use berth_shared::views::finding::Code;
use clap::Args;

use crate::output;

/// Prints the runbook of a finding.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// A code from `berth status`, such as disk-full.
    code: String,
}

pub(crate) fn run(Arguments { code }: &Arguments) -> anyhow::Result<()> {
    let known = Code::ALL.iter().find(|known| known.as_str() == code);
    let found = known.and_then(|known| Some((known.runbook(), berth_gateway::runbook(known.runbook())?)));
    let (path, text) = found
        .with_context(|| format!("this release has no finding {code:?}; give a code that `berth status` shows"))?;

    // The comments only direct the tests of the manual.
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("<!--")).collect();
    output::line(&format!("{}\n\nFrom {path}", lines.join("\n").trim_end())).map(drop)
}
