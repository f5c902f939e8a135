//! Finds the ledgers of earlier files that began with the same record as a new one, so that a renamed file or a second download is
//! recognised. Each first record has an entity `berth-import/…content/HASH`. It only lists candidates: the digests in their ledgers
//! decide, so deleting a ledger also makes Berth forget its content.

use berth_client::Client;
use serde::{Deserialize, Serialize};

use super::store::{Error, Store};

/// Limit on the ledgers per first record. The oldest are dropped.
const LEDGERS_MAX: usize = 100;
const ATTEMPTS_MAX: u32 = 3;

#[derive(Serialize, Deserialize)]
#[serde(tag = "layout")]
enum Stored {
    #[serde(rename = "content-1")]
    First { ledgers: Vec<String> },
}

/// The ledgers whose files begin with one record.
pub(crate) struct Catalogue {
    store: Store,
    ledgers: Vec<String>,
}

impl Catalogue {
    /// `scope` begins the entity's id, and `first` is a digest of the record.
    pub(crate) async fn load(client: &Client, scope: &str, first: &str) -> Result<Self, Error> {
        let mut catalogue = Self { store: Store::new(client, &format!("{scope}content/{first}")), ledgers: Vec::new() };
        catalogue.reload().await?;
        Ok(catalogue)
    }

    pub(crate) fn others<'a>(&'a self, own: &'a str) -> impl Iterator<Item = &'a String> {
        self.ledgers.iter().filter(move |ledger| *ledger != own)
    }

    /// Must have succeeded before a record of the file takes effect.
    pub(crate) async fn add(mut self, ledger: &str) -> Result<(), Error> {
        for _ in 0..ATTEMPTS_MAX {
            if self.ledgers.iter().any(|known| known == ledger) {
                return Ok(());
            }

            let mut ledgers = self.ledgers.split_off(self.ledgers.len().saturating_sub(LEDGERS_MAX - 1));
            ledgers.push(ledger.to_owned());
            match self.store.save(&Stored::First { ledgers }).await {
                Err(Error::Fenced) => self.reload().await?,
                saved => return saved.map(drop),
            }
        }
        Err(Error::Fenced)
    }

    async fn reload(&mut self) -> Result<(), Error> {
        self.ledgers = self.store.load().await?.map_or_default(|Stored::First { ledgers }| ledgers);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_layout_stays_readable() {
        let text = r#"{"layout":"content-1","ledgers":["march.csv"]}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Stored>(text).unwrap()).unwrap(), text);
    }
}
