//! Keeps the descriptions of the served kinds, which gateways ask for far more often than they change.

use std::sync::{Arc, Weak};

use berth_node_entity::catalog;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::entity::Registry;

#[derive(Debug, Default)]
pub struct Descriptions {
    whole: Latest,
    shown: Latest,
}

/// An array of descriptions, and the registry that it is of.
#[derive(Debug, Default)]
struct Latest(Mutex<(Weak<Registry>, Bytes)>);

impl Descriptions {
    /// See [`catalog::whole`].
    pub(super) fn whole(&self, registry: &Arc<Registry>) -> Bytes {
        self.whole.of(registry, catalog::whole)
    }

    /// See [`catalog::shown`].
    pub(super) fn shown(&self, registry: &Arc<Registry>) -> Bytes {
        self.shown.of(registry, catalog::shown)
    }
}

impl Latest {
    fn of(&self, registry: &Arc<Registry>, describe: fn(&Registry) -> Vec<u8>) -> Bytes {
        let mut latest = self.0.lock();
        // The weak reference keeps the address from being used again.
        if latest.0.as_ptr() != Arc::as_ptr(registry) {
            *latest = (Arc::downgrade(registry), describe(registry).into());
        }
        latest.1.clone()
    }
}
