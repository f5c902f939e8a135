//! Notes about a flow's partitions in a broker, kept in Berth as entities `berth-import/FLOW/broker/…`. A broker cannot tell a
//! position that it has lost from one that it never had, and these notes can. A note is written after the fact that it states, so
//! it may be behind, but never ahead.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use berth_client::{Client, Code, Entity};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::driver::{Context, Error};
use crate::files::store::KIND;

const DEADLINE: Duration = Duration::from_secs(10);
/// Longer names are hashed, because ids are limited.
const NAME_BYTES_MAX: usize = 128;

pub(crate) struct Ledger<N> {
    client: Client,
    flow: String,
    name: String,
    /// The highest sequence number that was seen. Writes have numbers, because a key for each would be stored for a day.
    number: AtomicU64,
    note: PhantomData<fn(N) -> N>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "layout")]
enum Stored<N> {
    #[serde(rename = "broker-1")]
    First { number: u64, note: N },
}

impl<N: Serialize + DeserializeOwned> Ledger<N> {
    /// `name` is unique among the flow's sources and its sink.
    pub(crate) fn new(context: &Context, name: String) -> Self {
        Self {
            client: context.client.clone(),
            flow: context.flow.clone(),
            name,
            number: AtomicU64::new(0),
            note: PhantomData,
        }
    }

    pub(crate) async fn load(&self, partition: &str) -> Result<Option<N>, Error> {
        let found = match self.entity(partition).get().await {
            Ok(found) => found,
            Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Deleted)) => return Ok(None),
            Err(error) => return Err(self.outage(partition, &error)),
        };
        let Stored::First { number, note } = Stored::<N>::deserialize(&found.state).map_err(|_| {
            let id = self.id(partition);
            Error::Fatal(format!("{KIND}/{id} was written by another program or a later release; delete it"))
        })?;
        self.number.fetch_max(number, Ordering::Relaxed);
        Ok(Some(note))
    }

    pub(crate) async fn save(&self, partition: &str, note: N) -> Result<(), Error> {
        // The time keeps the numbers rising if the entity is deleted, which does not remove its highest number.
        self.number.fetch_max(jiff::Timestamp::now().as_microsecond().unsigned_abs(), Ordering::Relaxed);
        let number = self.number.fetch_add(1, Ordering::Relaxed) + 1;
        let command = self.entity(partition).execute("store", json!({ "ledger": Stored::First { number, note } }));
        match command.without_state().sequence("broker", number, 0).deadline(DEADLINE).await {
            // If the number is too low, another process has just written a note.
            Err(error) if error.code() != Some(&Code::Repeated) => Err(self.outage(partition, &error)),
            _ => Ok(()),
        }
    }

    fn outage(&self, partition: &str, error: &berth_client::Error) -> Error {
        Error::Outage(format!("cannot keep {KIND}/{} in Berth: {error}", self.id(partition)))
    }

    fn entity(&self, partition: &str) -> Entity {
        self.client.session().entity(KIND, self.id(partition))
    }

    fn id(&self, partition: &str) -> String {
        let mut name = format!("{}#{partition}", self.name);
        if name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
            blake3::hash(name.as_bytes()).to_hex()[..32].clone_into(&mut name);
        }
        format!("{}/broker/{name}", self.flow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_notes_keep_their_form() {
        let text = r#"{"layout":"broker-1","number":7,"note":[1]}"#;
        assert_eq!(crate::broker::encode(&serde_json::from_str::<Stored<Vec<u8>>>(text).unwrap()), text);
    }
}
