//! Catches a mistyped kind in commands that would otherwise accept any name.

use anyhow::ensure;
use berth_shared::seam::Seams;
use serde::Deserialize;

use crate::admin_port::{Access, Address, ask};

/// The members of `/v1/kinds` that are used.
#[derive(Deserialize)]
struct Kinds {
    kinds: Vec<Kind>,
}

#[derive(Deserialize)]
struct Kind {
    kind: String,
}

/// Refuses a kind that the cluster at this admin port is known to lack. `consequence` says what was therefore not done.
pub(crate) async fn check(
    seams: &Seams,
    address: &Address,
    access: &Access,
    kind: &str,
    consequence: &str,
) -> anyhow::Result<()> {
    let listed = ask(seams, address, access, "", async |port| port.get("/console/api/v1/kinds").await).await;
    // The list needs a credential for the public port, if that port requires one.
    let Ok(Kinds { kinds }) = listed else { return Ok(()) };
    let names: Vec<&str> = kinds.iter().map(|kind| &*kind.kind).collect();
    let is_known = names.is_empty() || names.contains(&kind);
    ensure!(is_known, "there is no kind {kind:?}, so {consequence}. The kinds are {}", names.join(", "));
    Ok(())
}
