//! The last deployments of a cluster. They are stored in the row of the present one, so they spread and are restored with it. The
//! modules of each are compressed against those of its successor. Pure.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};

use super::{Change, Deployment, Modules, RUNTIME, Unreadable, delta, short_hash};

/// Limit on the compressed modules. Older deployments are forgotten to keep it, but never the one before the present one.
const BYTES_MAX: usize = 1024 * 1024;

/// Invariant: it is not empty, and begins with the present deployment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct History(Vec<Entry>);

/// One deployment. Its JSON is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    pub number: u64,
    pub time_micros: u64,
    /// `None` for a caller without a credential, and for a deployment of release 0.2.0.
    pub principal: Option<String>,
    pub message: Option<String>,
    /// The latest earlier deployment that had the same modules.
    pub restores: Option<u64>,
    /// The state version of each kind that it serves.
    pub kinds: BTreeMap<String, u32>,
    /// Its [rules](super::Manifest::runtime), unless they are those of release 0.3.0 or earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    runtime: Option<u32>,
    /// The names in its `accept` that [count only once](Change::without_hash).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    spent: Vec<String>,
    hash: String,
    /// A zstd frame in Base64, of the modules' JSON. Empty for the present deployment.
    modules: String,
}

impl History {
    /// Limit on the deployments, with the present one.
    pub const KEPT: usize = 20;

    /// The history in the row of `present`. A row of release 0.2.0 has only that deployment.
    pub fn of(present: &Deployment, row: &[u8]) -> Self {
        let stored = Deployment::history_in(row).filter(|history| !history.0.is_empty());
        stored.unwrap_or_else(|| Self(vec![Entry::of(present)]))
    }

    /// The history of `next`. `before` is the deployment that it replaces, with its history.
    pub fn up_to(
        next: &Deployment,
        (principal, message): (Option<String>, Option<String>),
        before: Option<(&Deployment, Self)>,
    ) -> Result<Self, Unreadable> {
        let mut entries = vec![Entry { principal, message, ..Entry::of(next) }];
        let Some((replaced, history)) = before else { return Ok(Self(entries)) };
        entries[0].restores = history.find(&next.modules);
        entries.extend(history.0.into_iter().take(Self::KEPT - 1));
        let frame =
            delta::compress(&json_of(&next.modules), &json_of(&replaced.modules)).map_err(Unreadable::because)?;
        entries[1].modules = BASE64_STANDARD.encode(frame);
        while entries.len() > 2 && entries.iter().map(|entry| entry.modules.len()).sum::<usize>() > BYTES_MAX {
            entries.pop();
        }
        Ok(Self(entries))
    }

    /// Notes that the present deployment was made with these names in `accept`.
    pub fn spend(&mut self, accepted: &[String]) {
        self.0[0].spent = accepted.iter().filter(|name| Change::without_hash(name).is_some()).cloned().collect();
    }

    /// The number of the deployment that has used up this name in `accept`.
    pub fn spender_of(&self, accepted: &str) -> Option<u64> {
        self.0.iter().find(|entry| entry.spent.iter().any(|spent| spent == accepted)).map(|entry| entry.number)
    }

    /// The newest first.
    pub fn entries(&self) -> &[Entry] {
        &self.0
    }

    /// The number of the latest deployment with these modules.
    pub fn find(&self, modules: &Modules) -> Option<u64> {
        let hash = short_hash(&json_of(modules));
        self.0.iter().find(|entry| entry.hash == hash).map(|entry| entry.number)
    }

    /// True if deploying these modules is a rollback to code that last ran under the rules of release 0.3.0 or earlier. It is to work
    /// as it did then, also if the request for that rollback is repeated.
    pub fn restores_earlier_rules(&self, modules: &Modules) -> bool {
        let hash = short_hash(&json_of(modules));
        let latest = self.0.iter().enumerate().find(|(_, entry)| entry.hash == hash);
        latest.is_some_and(|(place, entry)| entry.runtime.is_none() && (place > 0 || entry.restores.is_some()))
    }

    /// The modules of a deployment; `None` if it is not kept.
    pub fn modules(&self, present: &Deployment, number: u64) -> Result<Option<Modules>, Unreadable> {
        let Some(place) = self.0.iter().position(|entry| entry.number == number) else { return Ok(None) };
        let json = self.0.iter().take(place + 1).skip(1).try_fold(json_of(&present.modules), |later, entry| {
            let frame = BASE64_STANDARD.decode(&entry.modules).map_err(Unreadable::because)?;
            delta::decompress(&later, &frame, Deployment::PLAIN_BYTES_MAX).map_err(Unreadable::because)
        })?;
        serde_json::from_slice(&json).map(Some).map_err(Unreadable::because)
    }
}

impl Entry {
    fn of(deployment: &Deployment) -> Self {
        let served = deployment.manifest.kinds.iter().filter(|(_, kind)| !kind.is_removed);
        Self {
            number: deployment.number,
            time_micros: deployment.time_micros,
            principal: None,
            message: None,
            restores: None,
            kinds: served.map(|(name, kind)| (name.clone(), kind.state_version)).collect(),
            runtime: Some(deployment.manifest.runtime).filter(|runtime| *runtime >= RUNTIME),
            spent: Vec::new(),
            hash: short_hash(&json_of(&deployment.modules)),
            modules: String::new(),
        }
    }
}

fn json_of(modules: &Modules) -> Vec<u8> {
    // A map of texts always encodes.
    serde_json::to_vec(modules).unwrap_or_default()
}
