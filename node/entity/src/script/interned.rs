//! Gives the names and declarations of script kinds the lifetime of those of Rust kinds, so that all other code treats both alike.
//! Each distinct value is stored once, and kept until the process ends. Only deployments add values, apart from rejection codes
//! and the names of commands in Rust.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::{Mutex, PoisonError};

/// Limit on the rejection codes of all script kinds in a process, because a script may compute them from its input.
pub(super) const CODES_MAX: usize = 10_000;

static TEXTS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
static CODES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
/// By the name of their type and their content.
static LISTS: Mutex<BTreeMap<String, &'static (dyn Any + Send + Sync)>> = Mutex::new(BTreeMap::new());

pub(crate) fn text(text: &str) -> &'static str {
    text_in(&TEXTS, text, usize::MAX).unwrap_or_default()
}

/// `None` if the code is new, and there are [`CODES_MAX`] already.
pub(super) fn code(code: &str) -> Option<&'static str> {
    text_in(&CODES, code, CODES_MAX)
}

pub(super) fn texts(texts: &[String]) -> &'static [&'static str] {
    list(texts.iter().map(|each| text(each)))
}

pub(crate) fn list<T: Debug + Send + Sync + 'static>(items: impl Iterator<Item = T>) -> &'static [T] {
    let items: Vec<T> = items.collect();
    let key = format!("{}{items:?}", std::any::type_name::<T>());
    let mut lists = LISTS.lock().unwrap_or_else(PoisonError::into_inner);
    let list: &'static (dyn Any + Send + Sync) = *lists.entry(key).or_insert_with(|| Box::leak(Box::new(items)));
    list.downcast_ref::<Vec<T>>().expect("the key names the type")
}

fn text_in(known: &Mutex<BTreeSet<&'static str>>, text: &str, count_max: usize) -> Option<&'static str> {
    let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
    if !known.contains(text) && known.len() < count_max {
        known.insert(text.to_owned().leak());
    }
    known.get(text).copied()
}
