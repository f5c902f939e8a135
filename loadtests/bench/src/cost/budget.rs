//! The instructions and allocations that a request may cost: a JSON object of figures by their names.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result};

use super::Row;

const GROWTH_MAX: f64 = 0.05;

#[derive(Debug)]
pub(super) struct Budget(BTreeMap<String, f64>);

impl Budget {
    pub(super) fn of(rows: &[Row]) -> Self {
        let figures = rows.iter().flat_map(|Row { load, program, counts, .. }| {
            [("instructions", counts.instructions.round()), ("allocations", (counts.allocations * 10.0).round() / 10.0)]
                .map(|(unit, figure)| (format!("{load}, {program}, {unit}"), figure))
        });
        Self(figures.collect())
    }

    pub(super) fn read(path: &Path) -> Result<Self> {
        let read = || anyhow::Ok(Self(serde_json::from_str(&std::fs::read_to_string(path)?)?));
        read().with_context(|| format!("cannot read the budget {}; --write-budget writes one", path.display()))
    }

    pub(super) fn to_json(&self) -> Result<String> {
        Ok(serde_json::to_string_pretty(&self.0)? + "\n")
    }

    /// Returns a table of the changes, and whether `measured` keeps this budget. A figure that only one side has breaks it.
    pub(super) fn judge(&self, measured: &Self) -> (String, bool) {
        let mut text = String::from("| figure | budget | now | change | |\n| --- | ---: | ---: | ---: | --- |\n");
        let mut is_kept = true;
        for (name, now) in &measured.0 {
            let Some(budget) = self.0.get(name) else { continue };
            let change = now / budget - 1.0;
            let is_within = *now <= budget * (1.0 + GROWTH_MAX);
            let remark = if is_within { "" } else { "**too much** " };
            let _ = writeln!(text, "| {name} | {budget} | {now} | {:+.1} % | {remark}|", change * 100.0);
            is_kept &= is_within;
        }
        let is_complete = self.0.keys().eq(measured.0.keys());
        let limit = GROWTH_MAX * 100.0;
        let _ = match (is_complete, is_kept) {
            (false, _) => write!(text, "\nThe budget has other figures than this run. Renew it with --write-budget."),
            (true, false) => write!(text, "\nA cost has grown by over {limit} %. To accept that, use --write-budget."),
            (true, true) => write!(text, "\nNo cost has grown by over {limit} %."),
        };
        (text, is_complete && is_kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cost::Counts;

    fn costs(load: &'static str, instructions: f64, allocations: f64) -> Budget {
        let counts = Counts { instructions, allocations, system_calls: 0.0 };
        Budget::of(&[Row { load, program: "nodes", counts, wake_ups: 0.0 }])
    }

    #[test]
    fn growth_beyond_five_percent_breaks_a_stored_budget() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, costs("read", 1000.0, 20.0).to_json().unwrap()).unwrap();
        let budget = Budget::read(file.path()).unwrap();
        assert!(budget.judge(&costs("read", 1049.0, 10.0)).1);
        assert!(!budget.judge(&costs("read", 1051.0, 20.0)).1);
        let (text, is_kept) = budget.judge(&costs("read", 900.0, 22.0));
        assert!(!is_kept && text.contains("| read, nodes, allocations | 20 | 22 | +10.0 % | **too much** |"), "{text}");
        assert!(!budget.judge(&costs("write", 1.0, 1.0)).1, "nothing was compared");
    }
}
