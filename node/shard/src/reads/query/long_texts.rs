//! Finishes a search for words in a text of which the index has only the beginning, by reading the entity's state. Blocks.

use serde_json::Value;

use berth_shared::key::EntityKey;
use berth_shared::protocol::query::row::Parts;
use berth_shared::protocol::query::{self, FieldPath, Filter, Layout, PARENT, TENANT, Words};

use super::Error;
use crate::reads::in_view::States;
use crate::state::history::Past;

/// A state that is read counts as this many rows, towards the limits of a page and of totals.
pub(super) const ROWS_PER_STATE: usize = 32;

/// The paths of the fields in the rows of an index. Collated fields are never searched, and have none.
#[derive(Debug, Default)]
pub(super) struct LongTexts(Vec<Option<FieldPath>>);

impl LongTexts {
    pub(super) fn new(layout: &Layout) -> Self {
        let path = |name| layout.fields().iter().find(|field| field.name() == name).map(|field| field.path.clone());
        Self(layout.stored().fields().map(path).collect())
    }

    /// Whether the entity of a row has the words that the row leaves open. `None` if there are none.
    pub(super) fn finish(
        &self,
        filter: &Filter,
        kind: &str,
        row: &Parts<'_>,
        states: &mut States<'_>,
    ) -> Result<Option<bool>, Error> {
        let mut open = filter.open_searches(row).peekable();
        if open.peek().is_none() {
            return Ok(None);
        }
        let id = String::from_utf8_lossy(row.id);
        let key = EntityKey::new(kind, &id).map_err(|_| super::scan::damaged(row.id))?;
        let state: Value = match states.read(&key)? {
            Past::State { json, .. } => serde_json::from_slice(&json).unwrap_or_default(),
            Past::Deleted => return Ok(Some(false)),
            _ => return Err(Error::Late),
        };
        let has = |(field, words): (usize, &Words)| {
            let has_words = |text: Option<&str>| text.is_some_and(|text| words.are_in_text(text));
            self.0.get(field).and_then(Option::as_ref).is_some_and(|path| match path.as_str() {
                TENANT => has_words(query::tenant(&id)),
                PARENT => has_words(query::parent(&id)),
                _ => path.values(&state).into_iter().any(|value| has_words(value.as_str())),
            })
        };
        Ok(Some(open.all(has)))
    }
}
