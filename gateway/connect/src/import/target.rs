//! What an import needs from Berth: keeping its ledger, and running commands. Tests replace it with a model that can crash.

use berth_client::Client;

use super::ledger::Ledger;
use crate::commands::{self, Order, Sent};
use crate::files::store::{Error, Store};

pub(super) trait Target {
    async fn load(&mut self) -> Result<Option<Ledger>, Error>;

    /// Fails if somebody else has written since the last load or save. Returns the caller's name.
    async fn save(&mut self, ledger: &Ledger) -> Result<String, Error>;

    /// Rises with every save, and is 1 only after the first one that this name has ever had.
    fn version(&self) -> u64;

    async fn send(&mut self, orders: &[Order]) -> Vec<Sent>;
}

pub(super) struct Cluster {
    client: Client,
    store: Store,
}

impl Cluster {
    pub(super) fn new(client: Client, name: &str) -> Self {
        Self { store: Store::new(&client, name), client }
    }
}

impl Target for Cluster {
    async fn load(&mut self) -> Result<Option<Ledger>, Error> {
        self.store.load().await
    }

    async fn save(&mut self, ledger: &Ledger) -> Result<String, Error> {
        self.store.save(ledger).await
    }

    fn version(&self) -> u64 {
        self.store.version()
    }

    async fn send(&mut self, orders: &[Order]) -> Vec<Sent> {
        commands::send(&self.client, orders).await
    }
}
