//! The rows with which all systems begin, and the seeded choices of the terminals. Pure.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde_json::{Value, json};

/// Of a warehouse. Each has one terminal.
pub(super) const DISTRICTS: u32 = 10;
/// Of a district.
pub(super) const CUSTOMERS: u32 = 60;
/// Three customers of a district share each last name.
pub(super) const LAST_NAMES: u32 = CUSTOMERS / 3;
/// Taxes and discounts are hundredths of a percent.
const RATE_UNIT: f64 = 10_000.0;

/// Rows by the names of `tables.sql`, with the names of its columns.
pub(super) type Tables = BTreeMap<&'static str, Vec<Value>>;

pub(super) struct Population {
    pub(super) warehouses: u32,
    pub(super) items: u32,
    /// Each table is in the order of its key.
    pub(super) tables: Tables,
}

/// SplitMix64.
pub(crate) struct Dice(pub(crate) u64);

impl Population {
    pub(super) fn new(warehouses: u32, items: u32) -> Self {
        let (mut dice, mut tables) = (Dice(0), Tables::new());
        let mut add = |table, row| tables.entry(table).or_default().push(row);
        for item in 1..=items {
            let (name, price) = (dice.text(14..=24), dice.within(100..=10_000));
            add("items", json!({ "item": item, "name": name, "price": price, "description": dice.description() }));
        }
        for w in 1..=warehouses {
            add("warehouses", joined(&json!({ "w": w }), &dice.office()));
            for d in 1..=DISTRICTS {
                add("clerks", json!({ "w": w, "name": clerk(w, d) }));
                add("districts", joined(&json!({ "w": w, "d": d, "next": 1 }), &dice.office()));
                for c in 1..=CUSTOMERS {
                    add("customers", joined(&json!({ "w": w, "d": d, "c": c }), &dice.customer(c)));
                }
            }
            for item in 1..=items {
                add("stocks", joined(&json!({ "w": w, "item": item }), &dice.stock()));
            }
        }
        Self { warehouses, items, tables }
    }

    /// The numbers of each warehouse and district.
    pub(super) fn districts(&self) -> Vec<(u32, u32)> {
        (1..=self.warehouses).flat_map(|w| (1..=DISTRICTS).map(move |d| (w, d))).collect()
    }

    /// The price of an order with its discount and taxes. `lines` has the quantity of each item.
    pub(super) fn total(&self, [w, d, c]: [u32; 3], lines: &[(u32, u32)]) -> f64 {
        let number =
            |table, place: u32, column| self.tables[table][place as usize][column].as_f64().unwrap_or(f64::NAN);
        let district = (w - 1) * DISTRICTS + d - 1;
        let sum: f64 = lines.iter().map(|(item, count)| number("items", item - 1, "price") * f64::from(*count)).sum();
        let taxes = number("warehouses", w - 1, "tax") + number("districts", district, "tax");
        let discount = number("customers", district * CUSTOMERS + c - 1, "discount");
        sum * (1.0 - discount / RATE_UNIT) * (1.0 + taxes / RATE_UNIT)
    }
}

pub(super) fn clerk(w: u32, d: u32) -> String {
    format!("clerk-{w}-{d}")
}

/// A syllable for each of three digits, as in clause 4.3.2.3.
pub(super) fn last_name(number: u32) -> String {
    const SYLLABLES: [&str; 10] = ["BAR", "OUGHT", "ABLE", "PRI", "PRES", "ESE", "ANTI", "CALLY", "ATION", "EING"];
    [100, 10, 1].map(|unit| SYLLABLES[(number / unit % 10) as usize]).concat()
}

/// The members of both objects. Those of `other` win.
pub(super) fn joined(one: &Value, other: &Value) -> Value {
    let members = [one, other].into_iter().filter_map(Value::as_object).flatten();
    Value::Object(members.map(|(name, value)| (name.clone(), value.clone())).collect())
}

impl Dice {
    pub(crate) fn within(&mut self, range: RangeInclusive<u32>) -> u32 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        range.start() + ((mixed ^ (mixed >> 31)) % u64::from(range.end() - range.start() + 1)) as u32
    }

    /// True in `cases` of `all` cases.
    pub(super) fn happens(&mut self, cases: u32, all: u32) -> bool {
        self.within(1..=all) <= cases
    }

    /// A number from 1 to `count`, of which some are much more likely: NURand of clause 2.1.6.
    pub(super) fn skewed(&mut self, mask: u32, count: u32) -> u32 {
        (self.within(0..=mask) | self.within(1..=count)) % count + 1
    }

    fn text(&mut self, length: RangeInclusive<u32>) -> String {
        const SIGNS: &[u8; 62] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789";
        (0..self.within(length)).map(|_| char::from(SIGNS[self.within(0..=61) as usize])).collect()
    }

    fn description(&mut self) -> String {
        self.text(26..=42) + if self.happens(1, 10) { "ORIGINAL" } else { "" }
    }

    fn office(&mut self) -> Value {
        json!({ "name": self.text(6..=10), "address": self.text(41..=71), "tax": self.within(0..=2_000), "ytd": 0 })
    }

    fn customer(&mut self, number: u32) -> Value {
        json!({
            "first": self.text(8..=16), "last": last_name(number % LAST_NAMES + 1), "address": self.text(57..=87),
            "credit": if self.happens(1, 10) { "BC" } else { "GC" }, "discount": self.within(0..=5_000),
            "balance": 0, "ytd": 0, "payments": 0, "notes": self.text(300..=500),
        })
    }

    fn stock(&mut self) -> Value {
        let infos: Vec<_> = (0..DISTRICTS).map(|_| self.text(24..=24)).collect();
        json!({ "quantity": self.within(10..=100), "ytd": 0, "orders": 0, "infos": infos, "remark": self.description() })
    }
}
