//! Stops a flow that writes to Berth, or keeps its positions there, after a recovery or restore. Its positions and its effects
//! may then be from different times. The lineage that the flow has accepted is in the entity `berth-import/FLOW/lineage`.

use berth_client::Client;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::driver::{Context, Error};
use crate::files::store::Store;
use crate::lineage::{Lineage, Seen};

pub(crate) struct Guard {
    flow: String,
    client: Client,
    lineage: Lineage,
    /// The accepted lineage, once it has been read.
    accepted: Mutex<Option<String>>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "layout")]
enum Stored {
    #[serde(rename = "lineage-1")]
    First { lineage: String },
}

impl Guard {
    pub(crate) fn new(context: &Context) -> Self {
        let (flow, client) = (context.flow.clone(), context.client.clone());
        Self { flow, lineage: Lineage::new(client.clone()), client, accepted: Mutex::default() }
    }

    /// Returns when the cluster was last seen with the accepted lineage.
    pub(super) async fn confirm(&self) -> Result<Instant, Error> {
        let Seen { lineage: present, at } = self.lineage.recent().await.map_err(|error| outage(&error))?;
        let mut accepted = self.accepted.lock().await;
        if accepted.as_ref() != Some(&present) {
            // If a restore has lost the entity too, this process still knows the earlier lineage.
            let known = accepted.clone().unwrap_or_else(|| present.clone());
            *accepted = Some(self.store(known, |_| false).await?.0);
        }
        if accepted.as_ref() == Some(&present) {
            return Ok(at);
        }
        let cause = format!(
            "Berth was recovered or restored, and may have lost commands or positions of this flow. `berth-connect reset {}` \
             sends all records again, which repeats commands from the feed whose idempotency keys have expired, and those to \
             replicated kinds that another region returns. `resume` goes on without the lost commands. Outboxes and webhooks \
             keep no records, so for those, use `resume`, and send what is missing again yourself",
            self.flow
        );
        Err(Error::Gap { cause, resume: Some(String::new()) })
    }

    /// The cluster's lineage.
    pub(super) async fn present(&self) -> Result<String, Error> {
        Ok(self.lineage.ask().await.map_err(|error| outage(&error))?.lineage)
    }

    /// Whether the flow has accepted another lineage than this one.
    pub(super) async fn differs_from(&self, lineage: &str) -> Result<bool, Error> {
        Ok(self.store(lineage.to_owned(), |_| false).await?.0 != lineage)
    }

    fn entity(&self) -> Store {
        Store::new(&self.client, &format!("{}/lineage", self.flow))
    }

    /// Lets the flow go on in this lineage. Returns true if it had accepted another one.
    pub(super) async fn accept(&self, lineage: &str) -> Result<bool, Error> {
        Ok(self.store(lineage.to_owned(), |stored| stored != lineage).await?.1)
    }

    /// Stores `lineage` if there is none, or if the stored one `is_replaced`. Returns the valid one, and whether it is a
    /// replacement.
    async fn store(&self, lineage: String, is_replaced: impl Fn(&str) -> bool) -> Result<(String, bool), Error> {
        let mut store = self.entity();
        let former = match store.load().await? {
            Some(Stored::First { lineage }) if !is_replaced(&lineage) => return Ok((lineage, false)),
            former => former,
        };
        store.save(&Stored::First { lineage: lineage.clone() }).await?;
        Ok((lineage, former.is_some()))
    }
}

fn outage(error: &berth_client::Error) -> Error {
    Error::Outage(format!("Berth cannot tell whether it has lost writes: {error}"))
}
