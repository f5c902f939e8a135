//! Warns of the kinds in a deployment whose expiry would drop the result of a call. It never refuses anything.

use berth_node::entity::Registry;
use berth_node::entity::script::Modules;
use berth_shared::views::deployment_view::Mistake;

use super::mistake;

/// Prints the warnings. `load` returns the kinds of the modules, and is called only if they may have an expiry and a call.
pub(super) fn warn(modules: &Modules, load: impl FnOnce() -> Option<Registry>, show: impl Fn(&Mistake) -> String) {
    let mentions = |word: &str| modules.values().any(|source| source.contains(word));
    let Some(kinds) = (mentions("expiresAt") && mentions("endpoints")).then(load).flatten() else { return };

    let scripts = kinds.iter().filter_map(|kind| Some((kind.name(), kind.script()?)));
    let unguarded: Vec<_> = scripts.filter(|(_, script)| !script.has_guard()).collect();
    for (name, expiring) in unguarded.iter().filter(|(_, script)| script.definition().has_expiry()) {
        let below = format!("{name}.");
        let family = unguarded.iter().filter(|(member, _)| member == name || member.starts_with(&below));

        for (caller, _) in family.filter(|(_, script)| script.takes_call_results()) {
            let text = format!(
                "the expiry of {name} would drop the result of a pending call of {caller}; give {caller} a `deletable` \
                 that is false while it waits"
            );
            eprintln!("warning: {}", show(&mistake::at(expiring.place_of("expiresAt"), text)));
        }
    }
}
