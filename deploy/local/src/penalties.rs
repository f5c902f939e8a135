//! The command `penalties`: lists the commands that are refused because they have hung or crashed a node, and lifts a penalty. It asks
//! the admin port of any gateway or node.

use anyhow::ensure;
use berth_shared::seam::Seams;
use berth_shared::views::penalty_view::{NOT_FOUND, PATH, Report};
use clap::{Args, Subcommand};

use crate::admin_port::{Access, Address, ask};
use crate::output;

const HINT: &str = "Give the admin port of a gateway or a node with --url URL";

/// Lists the commands that are refused because they have hung or crashed a node, or allows one again.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    change: Option<Change>,
    /// Print the JSON of /v1/penalties instead.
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
    /// Ends a penalty on all nodes. If its cause remains, the command will end another node.
    Lift {
        /// The penalty's id, from `berth penalties` or `berth status`.
        id: String,
    },
}

pub(crate) async fn run(Arguments { change, json, address, access }: &Arguments) -> anyhow::Result<()> {
    let seams = Seams::system();
    let report: Report = match change {
        None => ask(&seams, address, access, HINT, async |port| port.get(PATH).await).await?,
        Some(Change::Lift { id }) => {
            ensure!(!id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id:?}: {NOT_FOUND}");
            let path = format!("{PATH}/{id}");
            ask(&seams, address, access, HINT, async |port| port.delete(&path).await).await?
        }
    };
    output::line(&if *json { serde_json::to_string(&report)? } else { shown(&report) }).map(drop)
}

fn shown(Report { penalties, lifted }: &Report) -> String {
    let mut lines = Vec::from_iter(lifted.as_ref().map(|penalty| format!("Penalty {} is lifted.", penalty.id)));
    lines.extend(penalties.iter().map(|penalty| format!("{}  {penalty}", penalty.id)));
    if penalties.is_empty() {
        lines.push("No command has a penalty.".to_owned());
    }
    lines.join("\n")
}
