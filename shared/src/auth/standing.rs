//! Holds back an issuer's tokens until the cluster has said that its users come from that issuer. It asks no node: the gateway
//! tells it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::Refusal;
use crate::protocol::issuers::{Claim, Verdict};
use crate::seam::Spawner;

/// Time for which a request waits for the first verdict.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The cluster's verdict on one issuer. Clones share it.
#[derive(Clone, Debug)]
pub struct Standing {
    claim: Claim,
    is_used: Arc<AtomicBool>,
    verdict: watch::Sender<Verdict>,
}

impl Standing {
    /// It is accepted at first, and stays so on an admin port, whose callers own no entities.
    pub(super) fn new(claim: Claim) -> Self {
        Self { claim, is_used: Arc::default(), verdict: watch::Sender::new(Verdict::Accepted) }
    }

    pub fn claim(&self) -> Claim {
        Claim { is_used: self.is_used.load(Ordering::Relaxed), ..self.claim.clone() }
    }

    pub fn set(&self, verdict: Verdict) {
        self.verdict.send_replace(verdict);
    }

    /// Tells an operator why the issuer's tokens are refused, if the cluster has another one.
    pub fn conflict(&self) -> Option<String> {
        let Verdict::Other(stored) = &*self.verdict.borrow() else { return None };
        let Claim { name, issuer, .. } = &self.claim;
        let table = name.as_ref().map_or_else(|| "auth.jwt".to_owned(), |name| format!("auth.jwt.issuers.{name}"));
        Some(format!(
            "tokens of {issuer} are refused, because the cluster's users come from {stored}, and whoever has the same subject would \
             get their entities. If they are the same people, set {table}.replaces to {stored:?}. Otherwise move this issuer's \
             settings to a new table auth.jwt.issuers.NAME, which gives its users names of their own"
        ))
    }

    /// Decides on a token that is valid in every other way.
    pub(super) async fn admit(&self, spawner: Spawner) -> Result<(), Refusal> {
        // Read first, so that requests do not contend for it.
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        if *self.verdict.borrow() == Verdict::Unknown {
            let mut verdicts = self.verdict.subscribe();
            let known = async { verdicts.wait_for(|verdict| *verdict != Verdict::Unknown).await.is_ok() };
            spawner.timeout(WAIT_MAX, known).await;
        }
        match *self.verdict.borrow() {
            Verdict::Accepted | Verdict::NotStored => Ok(()),
            Verdict::Unknown => Err(Refusal::UnconfirmedIssuer),
            Verdict::Other(_) => Err(Refusal::ChangedIssuer),
        }
    }
}
