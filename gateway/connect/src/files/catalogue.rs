//! Finds the ledgers of earlier files that began with the same record as a new one, so that a renamed file or a second download is
//! recognised. Each first record has an entity `berth-import/…content/HASH`. An entry counts only while its ledger exists, so deleting
//! a ledger also makes Berth forget its content.
//!
//! A ledger's own digest finds a copy that has all its records. For a shorter copy, the entry has the file's [`Beginning`].

use berth_client::Client;
use serde::{Deserialize, Serialize};

use super::store::{Error, Store};

/// Limit on the ledgers per first record. The oldest are dropped.
const LEDGERS_MAX: usize = 100;
const ATTEMPTS_MAX: u32 = 3;
/// Limit on the records that a beginning covers.
const BEGINNING_RECORDS_MAX: u32 = 1024;

/// The digests of a file's first 1, 2, 4 and so on records.
#[derive(Clone, Debug, Default)]
pub(crate) struct Beginning {
    records: u32,
    digests: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    ledger: String,
    beginning: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "layout")]
enum Stored {
    #[serde(rename = "content-1")]
    First { files: Vec<Entry> },
}

/// The ledgers whose files begin with one record.
pub(crate) struct Catalogue {
    store: Store,
    files: Vec<Entry>,
    /// Of the file for which the catalogue was loaded.
    beginning: Vec<String>,
}

impl Beginning {
    /// Counts a record. `digest` covers all records so far.
    pub(crate) fn add(&mut self, digest: impl FnOnce() -> String) {
        self.records += 1;
        if self.records.is_power_of_two() && self.records <= BEGINNING_RECORDS_MAX {
            self.digests.push(digest());
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records == 0
    }

    pub(crate) fn is_full(&self) -> bool {
        self.records >= BEGINNING_RECORDS_MAX
    }
}

impl Catalogue {
    /// `scope` begins the entity's id. The beginning must not be empty.
    pub(crate) async fn load(client: &Client, scope: &str, beginning: &Beginning) -> Result<Self, Error> {
        let first = beginning.digests.first().map_or("", String::as_str);
        let store = Store::new(client, &format!("{scope}content/{first}"));
        let mut catalogue = Self { store, files: Vec::new(), beginning: beginning.digests.clone() };
        catalogue.reload().await?;
        Ok(catalogue)
    }

    pub(crate) fn others<'a>(&'a self, own: &'a str) -> impl Iterator<Item = &'a String> {
        self.files.iter().map(|entry| &entry.ledger).filter(move |ledger| *ledger != own)
    }

    /// True if the file of `ledger` begins with more than half of this file's records, or with all that a beginning covers.
    pub(crate) fn has_same_beginning(&self, ledger: &str) -> bool {
        self.files.iter().any(|entry| entry.ledger == ledger && entry.beginning.starts_with(&self.beginning))
    }

    /// Must have succeeded before a record of the file takes effect.
    pub(crate) async fn add(mut self, ledger: &str) -> Result<(), Error> {
        for _ in 0..ATTEMPTS_MAX {
            if self.has_same_beginning(ledger) {
                return Ok(());
            }

            self.files.retain(|entry| entry.ledger != ledger);
            let mut files = self.files.split_off(self.files.len().saturating_sub(LEDGERS_MAX - 1));
            files.push(Entry { ledger: ledger.to_owned(), beginning: self.beginning.clone() });
            match self.store.save(&Stored::First { files }).await {
                Err(Error::Fenced) => self.reload().await?,
                saved => return saved.map(drop),
            }
        }
        Err(Error::Fenced)
    }

    async fn reload(&mut self) -> Result<(), Error> {
        self.files = self.store.load().await?.map_or_default(|Stored::First { files }| files);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_layout_stays_readable() {
        let text = r#"{"layout":"content-1","files":[{"ledger":"march.csv","beginning":["1f","e7"]}]}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Stored>(text).unwrap()).unwrap(), text);
    }
}
