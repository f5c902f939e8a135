//! Decides who is at fault for an error of PostgreSQL, by the class of its SQLSTATE. Pure.

use std::error::Error as _;

use berth_shared::process::cause::in_one_line;
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, SqlState};

use crate::sql::database::Failure;

pub(super) fn of_statement(error: &Error) -> Failure {
    let cause = describe(error);
    let Some(state) = error.code() else { return Failure::Outage(cause) };
    if error.as_db_error().is_some_and(is_about_row) {
        return Failure::Value(cause);
    }
    if *state == SqlState::UNDEFINED_TABLE {
        return Failure::MissingTable(cause);
    }
    match state.code().get(..2) {
        // Case not found, cardinality violation, data exception, integrity constraint violation, triggered data change, a view's
        // check option, and PL/pgSQL's own errors.
        Some("20" | "21" | "22" | "23" | "27" | "44" | "P0") => Failure::Value(cause),
        // Program limit exceeded: a value is too long for an index, or nested too deeply. The code is also used for a server that
        // has run out of transaction ids, which is not the record's fault.
        Some("54") if !is_about_server(error) => Failure::Value(cause),
        // Feature not supported, invalid schema name, and syntax error or access rule violation.
        Some("0A" | "3F" | "42") => Failure::Statement(cause),
        _ => Failure::Outage(cause),
    }
}

/// True for the errors of a record whose class does not show that.
fn is_about_row(said: &DbError) -> bool {
    const CLASSES: &str = "00 01 02 03 08 09 0A 0B 0F 0L 0P 0Z 10 20 21 22 23 24 25 26 27 28 2B 2D 2F 34 38 39 3B 3D 3F 40 42 44 53 \
                           54 55 57 58 72 F0 HV P0 XX";
    let class = said.code().code().get(..2).unwrap_or_default();
    match (said.routine(), said.file()) {
        // A function has raised it. With the code of a lost connection, a conflict, a lack of resources, a lock, an operator's
        // intervention or a system error, it asks for another attempt.
        (Some("exec_stmt_raise"), _) => {
            !["08", "40", "53", "57", "58"].contains(&class) && *said.code() != SqlState::LOCK_NOT_AVAILABLE
        }
        // A policy of row-level security has refused the row, or a text is no valid search query or vector.
        (Some("ExecWithCheckOptions"), _) | (_, Some("tsquery.c" | "tsvector_parser.c")) => true,
        // Other classes are an application's own, in whichever language it has raised them.
        _ => !CLASSES.split(' ').any(|known| known == class),
    }
}

fn is_about_server(error: &Error) -> bool {
    let routine = error.as_db_error().and_then(|said| said.routine());
    routine.is_some_and(|routine| ["GetNewTransactionId", "GetNewMultiXactId", "mdextend"].contains(&routine))
}

pub(super) fn of_connection(error: &Error) -> Failure {
    let cause = describe(error);
    let tls = error.source().and_then(|cause| cause.downcast_ref::<std::io::Error>()?.get_ref()?.downcast_ref());
    let is_refused = match error.code() {
        // Invalid authorization, and an unknown database.
        Some(state) => state.code().starts_with("28") || *state == SqlState::INVALID_CATALOG_NAME,
        // The library has no codes for its own errors.
        None => ["password missing", "channel binding"].iter().any(|text| cause.contains(text)),
    };
    match tls {
        Some(rustls::Error::InvalidCertificate(_)) => Failure::Access(format!(
            "{cause}; check the host's name, and give the server's CA as tls.ca_file, which must have the direct issuer of a \
             certificate of version 1. Without a CA, sslmode=require in the URL accepts any server"
        )),
        _ if cause.contains("does not support TLS") => Failure::Access(format!(
            "{cause}; switch TLS on at the server, or put sslmode=disable into the URL to send everything unencrypted"
        )),
        _ if cause.contains("no hostname provided") => {
            Failure::Access(format!("{cause}; the URL needs a host beside hostaddr, or sslmode=disable"))
        }
        _ if is_refused => Failure::Access(cause),
        _ => Failure::Outage(cause),
    }
}

fn describe(error: &Error) -> String {
    let Some(said) = error.as_db_error() else { return format!("PostgreSQL: {}", in_one_line(error)) };
    let more: String = [said.detail(), said.hint()].into_iter().flatten().map(|text| format!(" {text}")).collect();
    format!(
        "PostgreSQL says: {} (SQLSTATE {}){}{more}",
        said.message(),
        said.code().code(),
        if more.is_empty() { "" } else { "." }
    )
}
