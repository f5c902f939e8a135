//! Separate connections for long polls, of which thousands may be pending per node without delaying other requests. Created on
//! first use.

use std::collections::BTreeMap;

use berth_shared::protocol::peer::Client;
use parking_lot::Mutex;

/// By address. Bounded by the known nodes.
#[derive(Debug, Default)]
pub(super) struct Polls {
    clients: Mutex<BTreeMap<String, Client>>,
}

impl Polls {
    /// The connection to `address`, which `make` creates if there is none.
    pub(super) fn client(&self, address: &str, make: impl FnOnce() -> Client) -> Client {
        self.clients.lock().entry(address.to_owned()).or_insert_with(make).clone()
    }

    /// Closes the connections to all nodes that are no longer known.
    pub(super) fn retain(&self, is_known: impl Fn(&str) -> bool) {
        self.clients.lock().retain(|address, _| is_known(address));
    }
}
