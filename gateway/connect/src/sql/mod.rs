//! The drivers for PostgreSQL and SQLite: a sink, an outbox source and a table of dead letters. All three are written once, against
//! [`database::Database`]. Values reach a database only as parameters, and names only as a quoted [`table::Table`].

mod database;
mod dead_letters;
mod deliveries;
mod outbox;
#[cfg(feature = "postgres")]
mod postgres;
mod row_security;
mod sink;
#[cfg(feature = "sqlite")]
mod sqlite;
mod states;
mod table;
mod targets;
#[cfg(all(test, feature = "sqlite"))]
mod tests;

#[cfg(feature = "postgres")]
pub(crate) use postgres::{postgres_dead_letters, postgres_sink, postgres_source};
#[cfg(feature = "sqlite")]
pub(crate) use sqlite::{sqlite_dead_letters, sqlite_sink, sqlite_source};
