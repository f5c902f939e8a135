//! One way to read an index: its stored fields, with the request's conditions and cursors in their terms. Pure.
//!
//! An index with times has two, because nodes keep the rows of earlier releases until all have built the new ones. All nodes are asked
//! for the same, so no answer mixes two orders.

use berth_shared::cluster_version::ClusterVersion;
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
    /// The version that a node needs to answer.
    pub(super) version: ClusterVersion,
    /// True if the same index can be read in another way, should this one fail.
    pub(super) has_fallback: bool,
    /// Those of the plan.
    pub(super) warnings: Vec<String>,
}

impl<'a> Reading<'a> {
    /// The ways to read one of the plan's indexes, the better first. A cursor in the order of instants leaves only that one.
    pub(super) fn all(plan: &Plan<'a>, index: &Definition, question: &Question<'_>) -> Vec<Self> {
        let reading = |layout: &'a Layout| {
            let key = |cursor: &Option<Cursor>| cursor.as_ref().map_or(Some(None), |it| it.key_in(layout).map(Some));
            Some(Self {
                layout,
                conditions: layout.conditions(&plan.conditions),
                after: key(&question.cursor)?,
                through: key(&question.through)?,
                version: match layout.is_collated() {
                    true => plan.version(index).max(ClusterVersion::COLLATIONS),
                    false => plan.version(index),
                },
                has_fallback: false,
                warnings: plan.warnings.clone(),
            })
        };
        let mut all: Vec<_> = plan.catalog.layouts(index).iter().filter_map(reading).collect();
        if let [first, _] = &mut all[..] {
            first.has_fallback = true;
        }
        all
    }

    /// The stored fields by which these declared ones compare.
    pub(super) fn compared(&self, fields: &[String]) -> Vec<String> {
        let stored = |field: &String| self.layout.collation(field).map_or_else(|| field.clone(), |it| it.name(field));
        fields.iter().map(stored).collect()
    }
}
