//! The command `types`: prints TypeScript declarations for the kinds of a running cluster. It asks the public port of a gateway.

mod text;
mod typescript;

use std::collections::BTreeMap;

use anyhow::{anyhow, bail, ensure};
use berth_shared::seam::Seams;
use clap::Args;
use serde::Deserialize;
use serde_json::Value;

use crate::admin_port::{Access, Address, Error, ask};
use crate::output;

const HINT: &str = "Start the cluster, or give the REST API of a gateway with --url URL";

/// Prints the TypeScript types of a cluster's kinds, as in `berth types > kinds.d.ts`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The REST API of a gateway.
    #[arg(long = "url", alias = "address", value_name = "URL", default_value = "http://127.0.0.1:8080")]
    address: Address,
    /// Describe only this kind. May be repeated. By default, all but Berth's own, such as `berth-consumer`.
    #[arg(long = "kind", value_name = "KIND")]
    wanted: Vec<String>,
    /// Declare integers of 64 bits and more as `number | bigint`. The client returns a bigint for any integer beyond 2^53.
    /// Kinds in TypeScript have none.
    #[arg(long)]
    bigint: bool,
    #[command(flatten)]
    access: Access,
}

#[derive(Debug, Deserialize)]
struct Kinds {
    kinds: Vec<Kind>,
}

/// A kind as `/v1/kinds` describes it. Each schema is a document of its own.
#[derive(Debug, Deserialize)]
struct Kind {
    #[serde(rename = "kind")]
    name: String,
    state: Value,
    reply: Value,
    commands: BTreeMap<String, Value>,
    events: BTreeMap<String, Value>,
    /// Absent if the kind does not list its codes.
    rejections: Option<Vec<String>>,
    /// Absent for a kind in Rust.
    language: Option<String>,
}

pub(crate) async fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let Arguments { address, access, wanted, bigint } = arguments;
    let asked = ask(&Seams::system(), address, access, HINT, async |asking| asking.get("/v1/kinds").await).await;
    let Kinds { mut kinds } = asked.map_err(|error| match error {
        Error::Refused { address, path, status } => {
            anyhow!(
                "{address} answers {path} with {status}: is it the REST API of a gateway? By default, that is port 8080"
            )
        }
        Error::Problem(detail) if !access.has_credential() => {
            anyhow!("{detail}. If the gateway requires a credential, pass it with --token-file")
        }
        error => error.into(),
    })?;
    if let Some(missing) = wanted.iter().find(|name| kinds.iter().all(|kind| kind.name != **name)) {
        let names: Vec<&str> = kinds.iter().map(|kind| kind.name.as_str()).collect();
        bail!("{address} shows no kind {missing:?}; correct --kind to one of {names:?}");
    }
    kinds.retain(|kind| if wanted.is_empty() { !kind.name.starts_with("berth-") } else { wanted.contains(&kind.name) });
    ensure!(!kinds.is_empty(), "{address} shows no kinds; pass a credential that may read them with --token-file");
    // The output is meant to be committed, so it must not depend on the order of registration.
    kinds.sort_by(|one, other| one.name.cmp(&other.name));
    output::write(&typescript::module(&kinds, *bigint))?;
    Ok(())
}

/// The output of `types --bigint` for the descriptions of a registry, which are sorted.
pub(crate) fn with_bigint(descriptions: &[u8]) -> anyhow::Result<String> {
    let mut kinds: Vec<Kind> = serde_json::from_slice(descriptions)?;
    kinds.retain(|kind| !kind.name.starts_with("berth-"));
    Ok(typescript::module(&kinds, true))
}
