//! Gives the fields of a request the spelling that indexes have, such as `lines[].sku` for `lines.sku`. Pure.

use super::plan::Question;
use super::request::Condition;
use crate::forward::catalog::Catalog;
use crate::operations::problem::Problem;

/// The parts of a [`Question`] that name fields.
#[derive(Debug)]
pub(super) struct Respelled {
    conditions: Vec<Condition>,
    order: Option<String>,
    references: Vec<String>,
    totals: [Vec<String>; 4],
}

impl Respelled {
    /// `None` if the request has that spelling already. Unknown fields stay as they are.
    pub(super) fn of(question: &Question<'_>, catalog: &Catalog) -> Option<Self> {
        let other = |field: &str| {
            let is_indexed = catalog.indexes.iter().any(|(index, _)| index.position(field).is_some());
            let found = if is_indexed { None } else { catalog.field(field).ok() };
            found.map(|found| found.name().to_owned()).filter(|name| name != field)
        };
        question.fields().find_map(other)?;
        let spell = |field: &str| other(field).unwrap_or_else(|| field.to_owned());
        let all = |fields: &[String]| fields.iter().map(|field| spell(field)).collect();
        let condition = |it: &Condition| Condition { field: spell(&it.field), ..it.clone() };
        Some(Self {
            conditions: question.conditions.iter().map(condition).collect(),
            order: question.order.map(spell),
            references: all(question.references),
            totals: question.totals.map(all),
        })
    }

    /// Checks the result again, because two spellings may name one field.
    pub(super) fn apply<'a>(&'a self, question: &Question<'a>) -> Result<Question<'a>, Problem> {
        let (conditions, order, references) = (&self.conditions[..], self.order.as_deref(), &self.references[..]);
        let totals = self.totals.each_ref().map(Vec::as_slice);
        Question { conditions, order, references, totals, ..question.clone() }.checked()
    }
}
