//! The selection of `export --family`: one entity and its descendants. Writes nothing.

use std::str::FromStr;

use anyhow::{Context, bail};
use berth_client::{Client, Code, Feed};
use berth_shared::key::{EntityKey, is_ancestor_kind};

/// The most partitions that the feed can be divided into.
const PARTITIONS: u16 = 1024;

#[derive(Clone, Debug)]
pub(super) struct Family {
    pub(super) top: EntityKey,
}

impl FromStr for Family {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (kind, id) = text.split_once('/').ok_or("give a kind and an id, as in org/acme")?;
        Ok(Self { top: EntityKey::new(kind, id).map_err(|error| error.to_string())? })
    }
}

impl Family {
    /// The kinds to export: the `named` ones, or else all of the family. Fails if the entity has never existed, so that a misspelt
    /// id does not pass for a family without data. Berth lists only the kinds that a credential may read, so a limited one must
    /// name them.
    pub(super) async fn kinds(&self, client: &Client, named: &[String]) -> anyhow::Result<Vec<String>> {
        let top = &self.top;
        let belongs = |kind: &str| kind == top.kind() || is_ancestor_kind(top.kind(), kind);
        if let Some(kind) = named.iter().find(|kind| !belongs(kind)) {
            bail!("the kind {kind} is neither {} nor below it", top.kind());
        }
        match client.entity(top.kind(), top.id()).get().await {
            Err(error) if error.code() != Some(&Code::Deleted) => return Err(error.into()),
            _ if !named.is_empty() => return Ok(named.to_vec()),
            _ => {}
        }
        let answer = client.kinds().await?;
        let kinds = answer["kinds"].as_array().context("Berth has not listed its kinds")?;
        let below =
            kinds.iter().filter_map(|kind| kind["kind"].as_str()).filter(|kind| is_ancestor_kind(top.kind(), kind));
        let listed: Vec<&str> = below.chain([top.kind()]).collect();

        // A credential that covers every kind may also ask for a child kind that nobody has declared.
        let undeclared = client.entity(format!("{}.undeclared", top.kind()), format!("{}/any", top.id()));
        match undeclared.get().await {
            Err(error) if error.code() == Some(&Code::Forbidden) => bail!(
                "the credential may not read all kinds, so the family may have more than it can see. Use one with the role read, \
                 or name the kinds to export: {}",
                listed.join(" ")
            ),
            Err(error) if error.is_outage() => Err(error.into()),
            _ => Ok(listed.into_iter().map(str::to_owned).collect()),
        }
    }

    /// Narrows a feed as far as it can be. It may still have other ids that begin alike.
    pub(super) fn narrow(&self, feed: Feed) -> Feed {
        feed.prefix(self.top.id()).partition(self.top.shard(PARTITIONS).0, PARTITIONS)
    }

    pub(super) fn contains(&self, kind: &str, id: &str) -> bool {
        EntityKey::new(kind, id).is_ok_and(|key| key.lineage().any(|key| key == self.top))
    }
}
