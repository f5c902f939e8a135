//! Warns of `panic = "abort"`, and names it when it ends the process. The node needs unwinding to contain a kind's panic, and to
//! interrupt a decision that asks for its relatives. In a program that unwinds, none of this runs.

use std::sync::Once;

use berth_shared::{running, telemetry};

static ANNOUNCED: Once = Once::new();

/// Logs the warning, and has each later panic name the setting. The program's own panic hook still runs.
pub(crate) fn announce() {
    ANNOUNCED.call_once(|| {
        tracing::warn!(
            "this program is built with panic = \"abort\", so a panic in a kind ends the process, and so does a correct command \
             that uses run, read or query. Set panic = \"unwind\" in the profile in Cargo.toml"
        );

        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            previous(panic);
            let entity = running::current();
            let (kind, id) = entity.as_ref().map(|entity| (entity.kind(), entity.id())).unzip();
            tracing::error!(kind, id, "a panic ends the process{}", explanation());
            telemetry::flush_log();
        }));
    });
}

/// The end of a log line about an abort. It is empty in a program that unwinds.
pub(super) fn explanation() -> &'static str {
    if ANNOUNCED.is_completed() { "; the program is built with panic = \"abort\", and needs \"unwind\"" } else { "" }
}
