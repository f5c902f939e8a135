//! The command `calls`: shows the calls to endpoints, releases them after a restore, and ends them. It asks the admin port of any
//! gateway or node. Pure functions write the output.

use std::process::ExitCode;

use anyhow::{bail, ensure};
use berth_shared::seam::Seams;
use berth_shared::views::calls_view::{CallsView, EndpointView};
use clap::{Args, Subcommand};

use crate::admin_port::{Access, Address, ask};
use crate::output;

const HINT: &str = "Give the admin port of a gateway or a node with --url URL";
const NOT_SENT: &str = "Held calls that are at most once or overdue end as Unknown, and are not sent.\n\
    That includes those made since the restore, because the lost history may have sent them.";
/// Exit code: there is something to do, and `--confirm` was not given.
const UNCONFIRMED: u8 = 3;

/// Shows the calls that kinds make to endpoints, releases them after a restore, or ends them.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    change: Option<Change>,
    /// Print the JSON of /v1/calls instead.
    #[arg(long, global = true)]
    json: bool,
    /// The admin port of any gateway or node of the cluster.
    #[arg(long = "url", value_name = "URL", default_value = "http://127.0.0.1:8090", global = true)]
    address: Address,
    #[command(flatten)]
    access: Access,
}

#[derive(Clone, Debug, Subcommand)]
enum Change {
    /// Lets a restored cluster send calls, also those that were waiting. A copy also starts its flows and consumer groups.
    Release {
        /// Release them. Without this, the command shows where they would go, and exits with 3.
        #[arg(long)]
        confirm: bool,
    },
    /// Ends all pending calls of an endpoint. Their entities get the result Unknown.
    End {
        endpoint: String,
        /// End them. Without this, the command shows their number, and exits with 3.
        #[arg(long)]
        confirm: bool,
    },
}

pub(crate) async fn run(Arguments { change, json, address, access }: &Arguments) -> anyhow::Result<ExitCode> {
    let seams = Seams::system();
    let before: CallsView = ask(&seams, address, access, HINT, async |port| port.get("/v1/calls").await).await?;
    let print = |view: &CallsView, last: &str| match json {
        true => output::line(&serde_json::to_string(view)?),
        false => output::line(format!("{}{last}", shown(view)).trim_end()),
    };
    match change {
        None => {
            print(&before, "")?;
            ensure!(
                before.is_complete,
                "some shards are missing, because their owner has not answered; see `berth status`"
            );
        }
        Some(Change::Release { .. }) if before.is_complete && before.held_shards == 0 => {
            print(&before, "Nothing is held.")?;
        }
        Some(Change::Release { confirm: false }) => {
            print(
                &before,
                &format!(
                    "{NOT_SENT}\nNothing was released. If this cluster should act on the outside world, repeat with --confirm."
                ),
            )?;
            return Ok(UNCONFIRMED.into());
        }
        Some(Change::Release { confirm: true }) => {
            let after =
                ask(&seams, address, access, HINT, async |port| port.post("/v1/calls/release", Vec::new()).await);
            print(&after.await?, &format!("{NOT_SENT}\nCalls are released."))?;
        }
        Some(Change::End { endpoint, confirm }) => {
            let Some(found) = before.endpoints.iter().find(|found| found.name == *endpoint) else {
                let names: Vec<&str> = before.endpoints.iter().map(|found| found.name.as_str()).collect();
                bail!("there is no endpoint {endpoint:?}; the cluster has {names:?}");
            };
            if !confirm {
                let count = found.pending;
                print(&before, &format!("Nothing was ended. To end {count} calls as Unknown, repeat with --confirm."))?;
                return Ok(UNCONFIRMED.into());
            }
            let path = format!("/v1/calls/endpoints/{endpoint}");
            let after: CallsView = ask(&seams, address, access, HINT, async |port| port.delete(&path).await).await?;
            print(&after, &format!("Calls ended as Unknown: {}.", after.ended))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn shown(view: &CallsView) -> String {
    let mut text: String = view.endpoints.iter().map(endpoint).collect();
    if text.is_empty() {
        text += "No endpoint is configured, and no call is pending.\n";
    }
    if view.held_shards > 0 {
        text += "This cluster was restored, and sends no call until `berth calls release --confirm`.\n";
        text += "If it is a copy, as `berth status` tells, its flows and consumer groups wait for that too.\n";
        text += "A replaced cluster needs `berth choose` instead.\n";
    }
    text
}

fn endpoint(view: &EndpointView) -> String {
    let EndpointView { name, origins, pending, running, held, oldest_seconds, .. } = view;
    let mut text = format!("{name}  {}\n  {pending} pending, {running} running, {held} held", origins.join(", "));
    text.extend((*pending > 0).then(|| format!("; the oldest since {oldest_seconds} s")));
    text.extend((!view.is_configured).then(|| format!("\n  a node lacks [endpoints.{name}], so its calls wait")));
    text.extend(view.is_full.then_some("\n  full: commands that call it get 429"));
    text.extend(
        view.last_failure.as_ref().map(|last| format!("\n  last failure, {} s ago: {}", last.seconds_ago, last.cause)),
    );
    text + "\n"
}
