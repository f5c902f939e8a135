//! The instructions and allocations that a request may cost: a JSON object of figures by their names.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::{LOADS, Load, Row};

const GROWTH_MAX: f64 = 0.05;
const UNITS: [&str; 2] = ["instructions", "allocations"];

#[derive(Debug)]
pub(super) struct Budget(BTreeMap<String, f64>);

impl Budget {
    pub(super) fn of(rows: &[Row]) -> Self {
        let figures = rows.iter().flat_map(|Row { load, program, counts, .. }| {
            names(load, program)
                .into_iter()
                .zip([counts.instructions.round(), (counts.allocations * 10.0).round() / 10.0])
        });
        Self(figures.collect())
    }

    /// Fails unless the file has exactly the figures that a run measures.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let read = || {
            let figures: BTreeMap<String, f64> = serde_json::from_str(&std::fs::read_to_string(path)?)?;
            let of_load = |load: Load| load.programs().iter().flat_map(move |program| names(load.name, program));
            let measured: Vec<String> = LOADS.into_iter().flat_map(of_load).collect();
            if let Some(name) = figures.keys().find(|name| !measured.contains(name)) {
                bail!("{name:?} is not measured");
            }
            if let Some(name) = measured.iter().find(|name| !figures.contains_key(*name)) {
                bail!("{name:?} is missing");
            }
            Ok(Self(figures))
        };
        read().with_context(|| format!("cannot read the budget {}; --write-budget writes one", path.display()))
    }

    pub(super) fn to_json(&self) -> Result<String> {
        Ok(serde_json::to_string_pretty(&self.0)? + "\n")
    }

    /// Returns a table of the changes, and whether `measured` keeps this budget.
    pub(super) fn judge(&self, measured: &Self) -> (String, bool) {
        let mut text = String::from("| figure | budget | now | change | |\n| --- | ---: | ---: | ---: | --- |\n");
        let mut is_kept = true;
        for (name, now) in &measured.0 {
            let budget = self.0[name];
            let change = now / budget - 1.0;
            let is_within = *now <= budget * (1.0 + GROWTH_MAX);
            let remark = if is_within { "" } else { "**too much** " };
            let _ = writeln!(text, "| {name} | {budget} | {now} | {:+.1} % | {remark}|", change * 100.0);
            is_kept &= is_within;
        }
        let limit = GROWTH_MAX * 100.0;
        let _ = match is_kept {
            false => write!(text, "\nA cost has grown by over {limit} %. To accept that, use --write-budget."),
            true => write!(text, "\nNo cost has grown by over {limit} %."),
        };
        (text, is_kept)
    }
}

fn names(load: &str, program: &str) -> [String; 2] {
    UNITS.map(|unit| format!("{load}, {program}, {unit}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cost::Counts;

    fn costs(instructions: f64, allocations: f64) -> Budget {
        let counts = Counts { instructions, allocations, system_calls: 0.0 };
        let rows = |load: Load| {
            load.programs().iter().map(move |program| Row { load: load.name, program, counts, wake_ups: 0.0 })
        };
        Budget::of(&LOADS.into_iter().flat_map(rows).collect::<Vec<_>>())
    }

    fn stored(budget: &Budget) -> Result<Budget> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, budget.to_json().unwrap()).unwrap();
        Budget::read(file.path())
    }

    #[test]
    fn growth_beyond_five_percent_breaks_a_stored_budget() {
        let budget = stored(&costs(1000.0, 20.0)).unwrap();
        assert!(budget.judge(&costs(1049.0, 10.0)).1);
        assert!(!budget.judge(&costs(1051.0, 20.0)).1);
        let (text, is_kept) = budget.judge(&costs(900.0, 22.0));
        assert!(
            !is_kept && text.contains("| lone read, nodes, allocations | 20 | 22 | +10.0 % | **too much** |"),
            "{text}"
        );
    }

    #[test]
    fn a_budget_with_other_figures_is_refused_before_anything_is_measured() {
        let mut budget = costs(1000.0, 20.0);
        let refusal = |budget: &Budget| stored(budget).unwrap_err().root_cause().to_string();
        budget.0.remove("lone read, nodes, allocations");
        assert_eq!(refusal(&budget), r#""lone read, nodes, allocations" is missing"#);
        budget.0.insert("lone reed, nodes, allocations".to_owned(), 20.0);
        assert_eq!(refusal(&budget), r#""lone reed, nodes, allocations" is not measured"#);
    }

    #[test]
    fn the_committed_budget_has_the_figures_that_are_measured() {
        Budget::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("budget.json")).unwrap();
    }
}
