//! Edits the configuration files of an earlier run of `secure`. Only the settings that follow from the addresses change, and
//! only as far as the operator has not changed them; comments and layout stay. Pure.

use std::collections::BTreeSet;

use berth_shared::seam::network::is_name;
use toml_edit::{DocumentMut, Item, TableLike, Value};

use super::files::{self, Program};

/// Settings that a new machine does not take from the others.
const OF_ONE_MACHINE: [&str; 8] =
    ["data_dir", "listen", "advertise", "admin_listen", "zone", "machine", "weight", "store.accept_loss"];

/// Brings the file of `program` up to date with the addresses of all `nodes`. `is_machine` tells whether the folder has files
/// for the host of an address. Returns what is to be said about the file, as predicates of sentences.
pub(super) fn update(
    document: &mut DocumentMut,
    program: &Program,
    nodes: &[&str],
    is_machine: &dyn Fn(&str) -> bool,
) -> Vec<String> {
    let before = document.clone();
    let mut notes = Vec::new();
    move_ports(document, program, &mut notes);
    let key = if program.is_node { "cluster.seeds" } else { "nodes" };
    let listed = texts(document, key);
    // The operator has added the other entries, such as a DNS name, or has put them in the place of ours.
    let (ours, theirs): (Vec<_>, Vec<_>) =
        listed.iter().partition(|entry| is_machine(entry) || nodes.contains(&&***entry));
    if !theirs.is_empty() {
        notes.push(format!("keeps your entries {theirs:?} in {key}"));
    }
    if !ours.is_empty()
        && ours.iter().map(|entry| entry.as_str()).collect::<BTreeSet<_>>() != nodes.iter().copied().collect()
    {
        if let Some(list) = get_mut(document, key).as_array_mut() {
            list.retain(|entry| entry.as_str().is_none_or(|entry| nodes.contains(&entry) || !is_machine(entry)));
            list.extend(nodes.iter().copied().filter(|node| !listed.iter().any(|entry| entry == node)));
            if !list.to_string().contains('\n') {
                list.fmt();
            }
        }
        follow_seeds(document, ours.len(), nodes.len());
    }
    let changed: Vec<String> =
        keys(document).into_iter().filter(|key| plain(document, key) != plain(&before, key)).collect();
    if !changed.is_empty() {
        notes.push(format!("has new values of {}", changed.join(", ")));
    }
    notes
}

/// Sets `cluster.expect` to the new number of nodes if it was the old one. Another number stays as long as a node accepts it:
/// over half of the seeds, and at most all of them unless one is a name, which may have many addresses.
fn follow_seeds(document: &mut DocumentMut, nodes_before: usize, nodes: usize) {
    let Some(expect) = get(document, "cluster.expect").and_then(Item::as_integer) else { return };
    let expect = usize::try_from(expect).unwrap_or_default();
    let seeds = texts(document, "cluster.seeds");
    let most = if seeds.iter().any(|seed| is_name(seed)) { usize::MAX } else { seeds.len().max(1) };
    let wanted = if expect == nodes_before { nodes } else { expect }.clamp(seeds.len() / 2 + 1, most);
    set(document, "cluster.expect", i64::try_from(wanted).unwrap_or(i64::MAX).into());
}

/// Moves a program to the port of its new address. A port that the operator has chosen stays, and so does the host.
fn move_ports(document: &mut DocumentMut, program: &Program, notes: &mut Vec<String>) {
    let (Some(old), new) = (port_of(document), files::port(&program.address)) else { return };
    if old == new {
        return;
    }
    let offset = program.admin_offset();
    let is_ours = match program.is_node {
        true => text(document, "advertise").is_some_and(|own| texts(document, "cluster.seeds").contains(&own)),
        false => text(document, "admin_listen").map(|admin| files::port(&admin)) == old.checked_add(offset),
    };
    if !is_ours {
        notes.push(format!("keeps your port {old}, which is not that of {}", program.address));
        return;
    }
    for (key, offset) in [("advertise", 0), ("listen", 0), ("admin_listen", offset)] {
        let address = text(document, key).filter(|address| Some(files::port(address)) == old.checked_add(offset));
        if let Some(address) = address {
            set(document, key, format!("{}:{}", files::host(&address), new.saturating_add(offset)).into());
        }
    }
}

/// The port at which others reach the program of this file.
pub(super) fn port_of(document: &DocumentMut) -> Option<u16> {
    text(document, "advertise").or_else(|| text(document, "listen")).map(|address| files::port(&address))
}

/// Makes the file of a new machine: the settings on which the files of all `others` agree, and otherwise those of `fresh`.
/// Returns it with what is to be said about it, as predicates of sentences.
pub(super) fn inherit(fresh: DocumentMut, others: &[DocumentMut]) -> (DocumentMut, Vec<String>) {
    let Some(first) = others.first() else { return (fresh, Vec::new()) };
    let mut document = first.clone();
    let (mut taken, mut left) = (Vec::new(), Vec::new());
    for key in others.iter().chain([&fresh]).flat_map(keys).collect::<BTreeSet<_>>() {
        let is_own = OF_ONE_MACHINE.contains(&key.as_str());
        if !is_own && others.iter().all(|other| plain(other, &key) == plain(first, &key)) {
            taken.extend((plain(first, &key) != plain(&fresh, &key)).then_some(key));
            continue;
        }
        let default = get(&fresh, &key);
        if get(&document, &key).is_some_and(Item::is_array_of_tables) {
            // API keys. One that the operator has revoked anywhere must not come back.
            let has = |other: &DocumentMut, entry: &serde_json::Value| {
                plain(other, &key).as_array().is_some_and(|entries| entries.contains(entry))
            };
            if let Some(entries) = get_mut(&mut document, &key).as_array_of_tables_mut() {
                entries.retain(|entry| others.iter().all(|other| has(other, &of_table(entry))));
            }
        } else if get(&document, &key).is_some() || default.is_some_and(Item::is_value) {
            *get_mut(&mut document, &key) = default.filter(|item| item.is_value()).cloned().unwrap_or_default();
        }
        left.extend((!is_own || default.is_none()).then_some(key));
    }
    let taken = (!taken.is_empty()).then(|| format!("takes your {} from the other machines", taken.join(", ")));
    let left = (!left.is_empty())
        .then(|| format!("needs your own choice of {}, which may differ by machine", left.join(", ")));
    (document, taken.into_iter().chain(left).collect())
}

/// The dotted names of all settings of a file.
fn keys(document: &DocumentMut) -> Vec<String> {
    fn of(table: &dyn TableLike) -> Vec<String> {
        let names = table.iter().flat_map(|(name, item)| match item.as_table_like() {
            Some(inner) => of(inner).into_iter().map(|key| format!("{name}.{key}")).collect(),
            None => vec![name.to_owned()],
        });
        names.collect()
    }
    of(document.as_table())
}

fn get<'a>(document: &'a DocumentMut, key: &str) -> Option<&'a Item> {
    key.split('.').try_fold(document.as_item(), |item, name| item.get(name))
}

/// Creates the setting if it is missing. A value that stands in the place of one of its tables is replaced.
fn get_mut<'a>(document: &'a mut DocumentMut, key: &str) -> &'a mut Item {
    key.split('.').fold(document.as_item_mut(), |item, name| {
        if !item.is_table_like() {
            *item = Item::None;
        }
        &mut item[name]
    })
}

/// Replaces a value, and keeps the comment after it.
fn set(document: &mut DocumentMut, key: &str, mut value: Value) {
    if let Some(old) = get_mut(document, key).as_value_mut() {
        *value.decor_mut() = old.decor().clone();
        *old = value;
    }
}

fn text(document: &DocumentMut, key: &str) -> Option<String> {
    get(document, key)?.as_str().map(str::to_owned)
}

fn texts(document: &DocumentMut, key: &str) -> Vec<String> {
    let entries = get(document, key).and_then(Item::as_array).into_iter().flatten();
    entries.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// A setting without its layout and comments, for comparisons. Null if it is missing.
fn plain(document: &DocumentMut, key: &str) -> serde_json::Value {
    get(document, key).map_or_default(of_item)
}

fn of_item(item: &Item) -> serde_json::Value {
    match item {
        Item::None => serde_json::Value::Null,
        Item::Table(table) => of_table(table),
        Item::ArrayOfTables(tables) => tables.iter().map(|table| of_table(table)).collect(),
        Item::Value(Value::InlineTable(table)) => of_table(table),
        Item::Value(Value::Array(values)) => values.iter().map(|value| of_item(&Item::Value(value.clone()))).collect(),
        Item::Value(Value::String(text)) => text.value().as_str().into(),
        Item::Value(other) => other.clone().decorated("", "").to_string().into(),
    }
}

fn of_table(table: &dyn TableLike) -> serde_json::Value {
    table.iter().map(|(name, item)| (name, of_item(item))).collect()
}
