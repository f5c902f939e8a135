//! Decides who is at fault for an error of PostgreSQL, by the class of its SQLSTATE. Pure.

use std::error::Error as _;

use berth_shared::cause::in_one_line;
use tokio_postgres::Error;
use tokio_postgres::error::SqlState;

use crate::sql::database::Failure;

pub(super) fn of_statement(error: &Error) -> Failure {
    let cause = describe(error);
    let Some(state) = error.code() else { return Failure::Outage(cause) };
    if *state == SqlState::UNDEFINED_TABLE {
        return Failure::MissingTable(cause);
    }
    match state.code().get(..2) {
        // Cardinality violation, data exception, integrity constraint violation, a view's check option, and PL/pgSQL's own errors,
        // such as `raise exception` in a trigger.
        Some("21" | "22" | "23" | "44" | "P0") => Failure::Value(cause),
        // Program limit exceeded: a value is too long for an index, or nested too deeply. The code is also used for a server that
        // has run out of transaction ids, which is not the record's fault.
        Some("54") if !is_about_server(error) => Failure::Value(cause),
        // Feature not supported, invalid schema name, and syntax error or access rule violation.
        Some("0A" | "3F" | "42") => Failure::Statement(cause),
        _ => Failure::Outage(cause),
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
        None => ["password missing", "does not support TLS", "channel binding"].iter().any(|text| cause.contains(text)),
    };
    match tls {
        Some(rustls::Error::InvalidCertificate(_)) => {
            Failure::Access(format!("{cause}; check the host's name and tls.ca_file"))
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
