//! The stored fields of an index, with the conditions and cursors of a request in their terms. Pure.

use berth_shared::protocol::query::{Condition, Definition, Layout};

use super::cursor::Cursor;
use super::plan::{Plan, Question};

#[derive(Debug)]
pub(super) struct Reading<'a> {
    pub(super) layout: &'a Layout,
    pub(super) conditions: Vec<Condition>,
    /// The keys of the request's two cursors.
    pub(super) after: Option<Vec<u8>>,
    pub(super) through: Option<Vec<u8>>,
}

impl<'a> Reading<'a> {
    /// `None` if the index has no layout, or a cursor belongs to another one.
    pub(super) fn new(plan: &Plan<'a>, index: &Definition, question: &Question<'_>) -> Option<Self> {
        let layout = plan.catalog.layout(index)?;
        let key = |cursor: &Option<Cursor>| cursor.as_ref().map_or(Some(None), |it| it.key_in(layout).map(Some));
        Some(Self {
            layout,
            conditions: layout.conditions(&plan.conditions),
            after: key(&question.cursor)?,
            through: key(&question.through)?,
        })
    }

    /// The stored fields by which these declared ones compare.
    pub(super) fn compared(&self, fields: &[String]) -> Vec<String> {
        let stored = |field: &String| self.layout.collation(field).map_or_else(|| field.clone(), |it| it.name(field));
        fields.iter().map(stored).collect()
    }
}
