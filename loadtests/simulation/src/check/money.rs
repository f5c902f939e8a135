//! Transfers neither lose money nor make it, and all of them end.

use crate::history::{History, Violation};

const PROMISE: &str = "transfers end and conserve money";

pub(super) fn check(history: &History) -> Vec<Violation> {
    history.wrong_transfers.iter().map(|wrong| Violation::new(PROMISE, wrong.clone())).collect()
}
