//! The groups that a read of a roll-up asks for, and the keys under which it wants them. Pure.

use std::collections::BTreeSet;

use berth_types::index::{Condition, Operator, Value};
use berth_types::rollup::{Columns, Period, Series, Slot, Sums};

use super::{Declared, respelled};

/// Limit on the combinations of the values in all conditions.
const COMBINATIONS_MAX: usize = 256;

#[derive(Clone, Debug)]
pub struct Selection {
    pub columns: Columns,
    /// Each grouping field of the roll-up, with its wanted values. `None` stands for all.
    wanted: Vec<(String, Option<BTreeSet<Value>>)>,
    /// The places of the key's fields among those.
    key: Vec<usize>,
}

impl Selection {
    /// Each of the `conditions` has a field, and its values as a URL spells them. The error is a sentence for the user.
    pub fn new(
        declared: &Declared,
        period: Period,
        conditions: &[(String, Vec<String>)],
        group: &[String],
    ) -> Result<Self, String> {
        let definition = &declared.definition;
        if !definition.keep.contains_key(&period) {
            let known: Vec<_> = definition.keep.keys().map(|period| period.as_str()).collect();
            return Err(format!("the roll-up keeps no sums by {period}; ask for one of these: {}", known.join(", ")));
        }
        let place_of = |field: &String| {
            definition.group_by.iter().position(|known| known == field).ok_or_else(|| match &definition.group_by[..] {
                [] => format!("the roll-up has no groups, so leave out {field:?}"),
                known => format!("the roll-up is not grouped by {field:?}; its fields are {}", known.join(", ")),
            })
        };

        let mut wanted: Vec<_> = definition.group_by.iter().map(|field| (field.clone(), None)).collect();
        for (field, operands) in conditions {
            let place = place_of(field)?;
            let typed = &declared.group_by[place];
            let key_of = |condition: Condition| respelled(typed, condition.value.as_bytes()).unwrap_or(condition.value);
            let parsed = operands.iter().map(|operand| typed.parse_condition(Operator::Eq, operand).map(key_of));
            let values = parsed.collect::<Result<BTreeSet<_>, _>>()?;
            if wanted[place].1.replace(values).is_some() {
                return Err(format!("there are two conditions on {field:?}; list its values in one, with in"));
            }
        }
        let counts = wanted.iter().filter_map(|(_, values)| values.as_ref().map(BTreeSet::len));
        if !(1..=COMBINATIONS_MAX).contains(&counts.fold(1, usize::saturating_mul)) {
            return Err(format!("the conditions may name 1 to {COMBINATIONS_MAX} groups; divide the request"));
        }

        let key = group.iter().map(place_of).collect::<Result<Vec<_>, _>>()?;
        if key.iter().collect::<BTreeSet<_>>().len() < key.len() {
            return Err("group names a field twice; remove one".to_owned());
        }
        let columns = Columns {
            id: declared.id,
            period,
            time_zone: definition.time_zone.clone(),
            numbers: declared.numbers.iter().map(|(path, unit)| (path.to_string(), *unit)).collect(),
            group: group.to_vec(),
        };
        Ok(Self { columns, wanted, key })
    }

    /// True if the read wants all groups as one.
    pub fn is_total(&self) -> bool {
        self.key.is_empty() && self.wanted.iter().all(|(_, values)| values.is_none())
    }

    /// The beginnings of all wanted groups, ascending.
    pub fn prefixes(&self) -> Vec<Vec<u8>> {
        let leading = self.wanted.iter().map_while(|(_, values)| values.as_ref());
        leading.fold(vec![Vec::new()], |prefixes: Vec<Vec<u8>>, values| {
            let longer =
                prefixes.iter().flat_map(|prefix| values.iter().map(move |it| [&prefix[..], it.as_bytes()].concat()));
            longer.collect()
        })
    }

    /// The fields that have a condition.
    pub fn filtered_fields(&self) -> impl Iterator<Item = &str> {
        self.wanted.iter().filter(|(_, values)| values.is_some()).map(|(field, _)| field.as_str())
    }

    /// The conditions that allow only one value.
    pub fn fixed(&self) -> Vec<Condition> {
        let single = self.wanted.iter().filter_map(|(field, values)| {
            let value = values.as_ref().filter(|values| values.len() == 1)?.first()?;
            Some(Condition { field: field.clone(), operator: Operator::Eq, value: value.clone() })
        });
        single.collect()
    }

    /// Each combination of wanted values, as the fields with a text and those texts. There is at least one.
    pub fn alternatives(&self) -> Vec<Vec<(String, String)>> {
        let mut alternatives: Vec<Vec<(String, String)>> = vec![Vec::new()];
        for (field, values) in &self.wanted {
            let Some(values) = values else { continue };
            let mut longer = Vec::new();
            for earlier in &alternatives {
                for value in values {
                    let own = value.whole_text().map(|text| (field.clone(), text));
                    longer.push(earlier.iter().cloned().chain(own).collect());
                }
            }
            alternatives = longer;
        }
        alternatives
    }

    /// Adds the sums of a group to the series, if the read wants that group.
    pub fn add(&self, series: &mut Series, group: &[u8], slot: Slot, sums: &Sums) {
        let values: Vec<&[u8]> = Value::elements(group).take(self.wanted.len()).collect();
        let is_wanted = self.wanted.iter().enumerate().all(|(place, (_, wanted))| {
            wanted.as_ref().is_none_or(|wanted| wanted.iter().any(|it| values.get(place) == Some(&it.as_bytes())))
        });
        if is_wanted {
            let key = self.key.iter().filter_map(|place| values.get(*place)).flat_map(|value| value.iter().copied());
            series.add(key.collect(), slot, sums);
        }
    }
}
