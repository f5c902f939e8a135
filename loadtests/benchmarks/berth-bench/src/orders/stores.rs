//! Puts the population into Berth and into PostgreSQL, and reads both back as the same tables.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::population::{DISTRICTS, Population, Tables, clerk, joined};
use super::terminal::Caller;
use crate::postgres::Database;

/// The key of the server that fills and reads Berth, and its SHA-256.
const KEY: &str = "admin-key";
pub(super) const KEY_HASH: &str = "69a5265506c94c77b787a7d7377b7685a0eff82e33920a71e7ee22cd6154953e";
const CONNECTIONS: u32 = 32;
/// Each table that is a kind, with the columns that make up an id. Parents come first.
const KINDS: [(&str, &str, &[&str]); 5] = [
    ("warehouses", "warehouse", &["w"]),
    ("districts", "warehouse.district", &["w", "d"]),
    ("customers", "warehouse.district.customer", &["w", "d", "c"]),
    ("stocks", "warehouse.stock", &["w", "item"]),
    ("orders", "warehouse.district.order", &["w", "d", "number"]),
];

pub(super) fn fill_postgres(database: &Database, population: &Population, out: &Path) -> Result<()> {
    let mut script = include_str!("../../orders/tables.sql").to_owned();
    for (table, rows) in &population.tables {
        let rows = json!(rows);
        writeln!(script, "INSERT INTO {table} SELECT * FROM json_populate_recordset(NULL::{table}, '{rows}');")?;
    }
    let file = out.join("population.sql");
    crate::write(&file, &(script + "VACUUM ANALYZE;\n"))?;
    database.run_file(&file)?;
    Ok(std::fs::remove_file(file)?)
}

pub(super) fn read_postgres(database: &Database) -> Result<Tables> {
    let names = KINDS.iter().map(|(table, ..)| *table).chain(["new_orders", "lines", "payments"]);
    let read = |table| {
        let rows = database.sql(&format!("SELECT coalesce(json_agg({table}.*), '[]') FROM {table}"))?;
        Ok((table, serde_json::from_str(&rows)?))
    };
    names.map(read).collect()
}

pub(super) fn fill_berth(port: u16, population: &Population) -> Result<()> {
    for (table, kind, columns) in KINDS {
        let mut rows: Vec<_> = population.tables.get(table).into_iter().flatten().collect();
        // Neighbours are then in different families.
        rows.sort_by_key(|row| row["item"].as_u64());
        for_each(port, table, &rows, |caller, row| {
            let number = |column: &str| row[column].as_u64().unwrap_or_default() as u32;
            let mut state = match table {
                "warehouses" => {
                    let clerks: Vec<_> = (1..=DISTRICTS).map(|d| format!("jwt:{}", clerk(number("w"), d))).collect();
                    joined(row, &json!({ "clerks": clerks }))
                }
                "stocks" => joined(row, &population.tables["items"][number("item") as usize - 1]),
                _ => (*row).clone(),
            };
            state.as_object_mut().context("a row is no object")?.retain(|name, _| !columns.contains(&name.as_str()));
            caller.succeed(&format!("/v1/entities/{kind}/{}/create", id_of(row, columns)), Some(&state))?;
            Ok(Vec::new())
        })?;
    }
    Ok(())
}

pub(super) fn read_berth(port: u16) -> Result<Tables> {
    let (mut caller, mut tables) = (Caller::new(port, KEY, String::new())?, Tables::new());
    for (table, kind, columns) in KINDS {
        tables.insert(table, list(&mut caller, &format!("{kind}?include=state"), columns)?);
    }
    let [_, _, (_, customer_kind, of_customer), _, (_, order_kind, of_order)] = KINDS;
    // These come from an index, which is thereby checked too.
    let new_orders = for_each(port, "new-orders", &tables["districts"], |caller, district| {
        let query = format!("where=@parent:eq:{}&where=isNew:eq:true", id_of(district, &["w", "d"]));
        list(caller, &format!("{order_kind}?{query}"), of_order)
    })?;
    let payments = for_each(port, "payments", &tables["customers"], |caller, customer| {
        let (path, mut paid) =
            (format!("/v1/entities/{customer_kind}/{}/events", id_of(customer, of_customer)), vec![]);
        loop {
            // The first event has created the customer.
            let page = caller.succeed(&format!("{path}?after={}&limit=1000", paid.len() + 1), None)?;
            paid.extend(elements(&page["events"]).map(|event| joined(&key_of(customer, of_customer), &event["data"])));
            if elements(&page["events"]).next().is_none() {
                return Ok(paid);
            }
        }
    })?;
    let lines = tables["orders"]
        .iter()
        .flat_map(|order| elements(&order["lines"]).map(move |line| joined(&key_of(order, of_order), line)));
    let lines = lines.collect();
    tables.extend([("new_orders", new_orders), ("payments", payments), ("lines", lines)]);
    Ok(tables)
}

/// The entities of all pages of a listing or a query, as rows.
fn list(caller: &mut Caller, query: &str, columns: &[&str]) -> Result<Vec<Value>> {
    let (mut rows, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = caller.succeed(&format!("/v1/entities/{query}&limit=200{cursor}"), None)?;
        for entity in elements(&page["entities"]) {
            let numbers = entity["id"].as_str().unwrap_or_default().split('/').map(|part| part.parse::<u32>().ok());
            let key: Value = columns.iter().copied().zip(numbers).collect();
            rows.push(joined(&key, &entity["state"]));
        }
        let Some(next) = page["next"].as_str() else { return Ok(rows) };
        cursor = next.bytes().fold("&cursor=".to_owned(), |text, byte| format!("{text}%{byte:02X}"));
    }
}

/// Calls `work` for each row, on several connections, and returns all that it has found.
fn for_each<Row: Sync>(
    port: u16,
    name: &str,
    rows: &[Row],
    work: impl Fn(&mut Caller, &Row) -> Result<Vec<Value>> + Sync,
) -> Result<Vec<Value>> {
    let found = crate::on_threads(CONNECTIONS, |number| {
        let mut caller = Caller::new(port, KEY, format!("{name}-{number}"))?;
        let own = rows.iter().skip(number as usize).step_by(CONNECTIONS as usize);
        own.map(|row| work(&mut caller, row)).collect::<Result<Vec<_>>>()
    })?;
    Ok(found.into_iter().flatten().flatten().collect())
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn key_of(row: &Value, columns: &[&str]) -> Value {
    columns.iter().map(|column| (*column, row[column].clone())).collect()
}

fn id_of(row: &Value, columns: &[&str]) -> String {
    columns.iter().map(|column| row[column].to_string()).collect::<Vec<_>>().join("/")
}
