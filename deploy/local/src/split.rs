//! The command `split`: doubles the shards of a running cluster, once or several times. It asks the admin port of any gateway or
//! node. Pure functions write the output.

use std::process::ExitCode;
use std::time::Duration;

use berth_shared::cluster_view::ClusterView;
use berth_shared::seam::Seams;
use berth_shared::split_view::{Outcome, SplitRequest, SplitView, SplitsView};
use clap::Args;

use crate::admin_port::{Access, Address, Asking, Error, ask};
use crate::{output, status};

const HINT: &str = "Give the admin port of a gateway or a node with --address URL";
/// Interval between looks at the progress.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
/// `--wait` gives up after this many failed looks in a row. A node may restart meanwhile.
const FAILURES_MAX: usize = 20;

/// Doubles the number of shards while the cluster serves. This cannot be undone.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The new number of shards: the present one times 2, 4, 8 and so on.
    #[arg(long, value_name = "N")]
    to: u64,
    /// Start the split. Without this, the command only shows what would happen.
    #[arg(long)]
    confirm: bool,
    /// Show the progress, and return only when all shards have split.
    #[arg(long, requires = "confirm")]
    wait: bool,
    /// The admin port of any gateway or node of the cluster.
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8090")]
    address: Address,
    #[command(flatten)]
    access: Access,
}

pub(crate) async fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let seams = Seams::system();
    let body = serde_json::to_vec(&SplitRequest { to: arguments.to, confirm: arguments.confirm })?;
    let (address, access) = (&arguments.address, &arguments.access);
    let asked = ask(&seams, address, access, HINT, async |asking| asking.post("/v1/cluster/split", body).await).await;
    let view: SplitView = asked.map_err(|error| match error {
        Error::Refused { .. } => anyhow::anyhow!("{error}. Programs of release 0.1.0 cannot split: update them first"),
        error => error.into(),
    })?;
    output::write(&describe(&view, arguments.wait))?;
    if arguments.wait {
        wait(&seams, arguments, view.to).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints each change of the progress, until `to` shards exist.
async fn wait(seams: &Seams, arguments: &Arguments, to: u16) -> anyhow::Result<()> {
    let (mut shown, mut failures) = (String::new(), 0);
    loop {
        let look = async |asking: &mut Asking<'_>| asking.get::<ClusterView>("/v1/cluster").await;
        match ask(seams, &arguments.address, &arguments.access, HINT, look).await.map(|view| view.splits) {
            Ok(Some(splits)) if splits.planned >= to => {
                let progress = progress(&splits);
                if progress != shown {
                    output::write(&progress)?;
                }
                if splits.shards == splits.planned {
                    return Ok(());
                }
                (shown, failures) = (progress, 0);
            }
            _ if failures < FAILURES_MAX => failures += 1,
            Ok(_) => anyhow::bail!("no node reports a plan with {to} shards; see `berth status`"),
            Err(error) => anyhow::bail!("the split goes on, but its progress is unknown: {error}"),
        }
        seams.spawner.sleep(LOOK_PAUSE).await;
    }
}

fn describe(view: &SplitView, waits: bool) -> String {
    let SplitView { outcome, from, to, warnings } = view;
    let mut lines = vec![match outcome {
        Outcome::Preview => format!(
            "The cluster would go from {from} to {to} shards. It keeps serving, and each shard pauses for a moment.\n\
             A split cannot be undone, and more shards make writes slower on the same nodes."
        ),
        Outcome::Started => format!("The cluster goes from {from} to {to} shards."),
        Outcome::AlreadyPlanned => format!("The cluster's plan has {to} shards already."),
    }];
    lines.extend(warnings.iter().map(|warning| format!("Warning: {warning}.")));
    match outcome {
        Outcome::Preview => lines.push("Nothing has changed. To split, add --confirm.".to_owned()),
        Outcome::Started if !waits => lines.push("`berth status` shows the progress.".to_owned()),
        Outcome::Started | Outcome::AlreadyPlanned => {}
    }
    lines.join("\n") + "\n"
}

fn progress(splits: &SplitsView) -> String {
    let reasons = status::split_reasons(splits).into_iter().map(|reason| format!("  waiting for {reason}\n"));
    format!("{} of {} shards exist.\n{}", splits.shards, splits.planned, reasons.collect::<String>())
}
