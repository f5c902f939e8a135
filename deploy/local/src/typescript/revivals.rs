//! Warns of the messages in a deployment that would bring an expired entity back for ever. It never refuses anything.

use berth_node::entity::Registry;
use berth_node::entity::script::{Modules, Origins};
use berth_node::entity::testing::parts::warning_of_source;
use berth_shared::views::deployment_view::Mistake;

use super::mistake;
use super::strip::unguarded_messages;

/// A message that says nothing about `ifExists`.
#[cfg_attr(not(feature = "typescript"), allow(dead_code, reason = "only the parser makes one"))]
pub(super) struct Unguarded {
    /// In its module.
    pub(super) offset: usize,
    pub(super) kind: String,
    pub(super) command: String,
}

/// Prints the warnings. `load` returns the kinds of the modules, and is called only if there is a message to judge.
pub(super) fn warn(modules: &Modules, load: impl FnOnce() -> Option<Registry>, show: impl Fn(&Mistake) -> String) {
    // Parsing takes a while, and most projects have no expiry.
    if !modules.values().any(|source| source.contains("expiresAt")) {
        return;
    }

    let mut found = Vec::new();
    for (file, source) in modules {
        found.extend(unguarded_messages(file, source).into_iter().map(|message| (file, source, message)));
    }
    let Some(kinds) = (!found.is_empty()).then(load).flatten() else { return };

    let origins = Origins::of(modules);
    for (file, source, Unguarded { offset, kind, command }) in found {
        let Some(text) = warning_of_source(&kinds, &kind, &command) else { continue };
        let warning = match origins.as_ref().and_then(|origins| origins.at(u32::try_from(offset).ok()?)) {
            Some(origin) => {
                let (line, column) = origin.position.unzip();
                Mistake { line, column, ..mistake::in_file(origin.file, text) }
            }
            None => mistake::at(Some(mistake::place_at(file, source, offset)), text),
        };
        eprintln!("warning: {}", show(&warning));
    }
}
