//! The consistency conditions of TPC-C, by their numbers in clause 3.3.2, and two of our own. Conditions 7 and 11 need Delivery,
//! which the race lacks. Pure.

use std::collections::BTreeMap;

use super::population::Tables;

/// What a system has told the terminals that it has stored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Acknowledged {
    pub(super) orders: i64,
    /// Of all lines.
    pub(super) quantity: i64,
    pub(super) paid: i64,
}

/// A figure for each group of rows. Groups whose figure is 0 are left out, like those without rows.
type Figures = BTreeMap<Vec<i64>, i64>;

impl Acknowledged {
    pub(super) fn add(&mut self, other: Self) {
        self.orders += other.orders;
        self.quantity += other.quantity;
        self.paid += other.paid;
    }
}

/// The names of the conditions that do not hold.
pub(super) fn broken(tables: &Tables, acknowledged: Acknowledged) -> Vec<&'static str> {
    // A missing column counts as 1, so it matches nothing else.
    let by = |table: &str, key: &[&str], column: &str, fold: fn(&[i64]) -> i64| -> Figures {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for row in &tables[table] {
            let number = |name: &str| row[name].as_i64().unwrap_or(1);
            groups.entry(key.iter().map(|name| number(name)).collect()).or_default().push(number(column));
        }
        groups.into_iter().map(|(key, values)| (key, fold(&values))).filter(|(_, figure)| *figure != 0).collect()
    };
    let sum = |table, key, column| by(table, key, column, |values| values.iter().sum());
    let count = |table, key| sum(table, key, "");
    let total = |figures: Figures| figures.values().sum::<i64>();
    let (warehouse, district): (&[&str], &[&str]) = (&["w"], &["w", "d"]);
    let (customer, order): (&[&str], &[&str]) = (&["w", "d", "c"], &["w", "d", "number"]);
    let last_numbers = by("districts", district, "next", |next| next[0] - 1);
    let spans = by("new_orders", district, "number", |all| highest(all) - all.iter().min().unwrap_or(&0) + 1);
    let debts = by("customers", customer, "balance", |balance| -balance[0]);
    let stored = [count("orders", &[]), sum("lines", &[], "quantity"), sum("payments", &[], "amount")].map(total);
    let conditions = [
        ("1", sum("warehouses", warehouse, "ytd") == sum("districts", warehouse, "ytd")),
        ("2", ["orders", "new_orders"].iter().all(|table| by(table, district, "number", highest) == last_numbers)),
        ("3", spans == count("new_orders", district)),
        ("4", sum("orders", district, "size") == count("lines", district)),
        ("5", count("orders", order) == count("new_orders", order)),
        ("6", sum("orders", order, "size") == count("lines", order)),
        ("8", sum("warehouses", warehouse, "ytd") == sum("payments", warehouse, "amount")),
        ("9", sum("districts", district, "ytd") == sum("payments", district, "amount")),
        ("10", debts == sum("payments", customer, "amount")),
        ("12", debts == sum("customers", customer, "ytd")),
        ("stocks match lines", sum("stocks", &["w", "item"], "ytd") == sum("lines", &["w", "item"], "quantity")),
        ("stored as acknowledged", stored == [acknowledged.orders, acknowledged.quantity, acknowledged.paid]),
    ];
    conditions.into_iter().filter(|(_, holds)| !holds).map(|(name, _)| name).collect()
}

fn highest(numbers: &[i64]) -> i64 {
    numbers.iter().copied().max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_lost_write_breaks_a_condition() {
        let rows = [
            ("warehouses", json!({ "w": 1, "ytd": 700 })),
            ("districts", json!({ "w": 1, "d": 2, "ytd": 700, "next": 2 })),
            ("customers", json!({ "w": 1, "d": 2, "c": 3, "balance": -700, "ytd": 700 })),
            ("payments", json!({ "w": 1, "d": 2, "c": 3, "amount": 700 })),
            ("orders", json!({ "w": 1, "d": 2, "number": 1, "size": 1 })),
            ("new_orders", json!({ "w": 1, "d": 2, "number": 1 })),
            ("lines", json!({ "w": 1, "d": 2, "number": 1, "item": 9, "quantity": 4 })),
            ("stocks", json!({ "w": 1, "item": 9, "ytd": 4 })),
        ];
        let tables: Tables = rows.into_iter().map(|(table, row)| (table, vec![row])).collect();
        let acknowledged = Acknowledged { orders: 1, quantity: 4, paid: 700 };
        assert!(broken(&tables, acknowledged).is_empty());
        assert_eq!(broken(&tables, Acknowledged { orders: 2, ..acknowledged }), ["stored as acknowledged"]);
        for table in tables.keys() {
            let mut damaged = tables.clone();
            damaged.insert(table, Vec::new());
            assert!(!broken(&damaged, acknowledged).is_empty(), "{table}");
        }
    }
}
