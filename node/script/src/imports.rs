//! Finds the files on which each kind depends, so that a deployment can tell which kinds it changes. Pure.

use std::collections::BTreeSet;

use berth_node_entity::script::Imports;

type Files<'a> = BTreeSet<&'a str>;

/// `callers` has, for each kind, the files that were running when it was defined. `imports` has an entry for every file.
///
/// A kind depends on its callers, and on all that they import. A file that no kind imports may be there for its side
/// effects, as a polyfill is, so every kind depends on it. The result is `None` for a kind whose callers are unknown.
pub(crate) fn files_of_kinds<'a>(imports: &'a Imports, callers: &'a [BTreeSet<String>]) -> Vec<Option<Files<'a>>> {
    let of_kind = |callers: &'a BTreeSet<String>| reached(imports, callers.iter().map(String::as_str), &Files::new());
    let own: Vec<Files<'a>> = callers.iter().map(of_kind).collect();

    // A file that only lists the kinds does not make them depend on each other.
    let all_callers: Files<'a> = callers.iter().flatten().map(String::as_str).collect();
    let others = imports.keys().map(String::as_str).filter(|file| own.iter().all(|files| !files.contains(file)));
    let shared = reached(imports, others, &all_callers);

    own.iter().map(|files| (!files.is_empty()).then(|| files | &shared)).collect()
}

/// The `first` files and all that they import, without passing through any of `ends`.
fn reached<'a>(imports: &'a Imports, first: impl Iterator<Item = &'a str>, ends: &Files<'a>) -> Files<'a> {
    let mut unread: Vec<&str> = first.collect();
    let mut found = Files::new();
    while let Some(file) = unread.pop() {
        if !ends.contains(file) && found.insert(file) {
            unread.extend(imports.get(file).into_iter().flatten().map(String::as_str));
        }
    }
    found
}
