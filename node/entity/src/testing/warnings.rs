//! Shows the author of a test the [warnings](crate::warnings) that a node would log at its start.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};

use crate::{Registry, warnings};

pub(super) static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(super) fn print(registry: &Registry) {
    warnings::of(registry).iter().for_each(|warning| print_once(warning));
}

/// Prints each warning once per process.
pub(super) fn print_once(warning: &str) {
    if PRINTED.lock().unwrap_or_else(PoisonError::into_inner).insert(warning.to_owned()) {
        // `cargo test` would hide the output of `eprintln!` in a test that passes.
        let _ = writeln!(io::stderr(), "warning: {warning}");
    }
}
