//! The drivers of this build, by the key that selects them in a table of a flow. This is the only file that knows all of them.

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::driver::{BoxFuture, Context, DeadLetters, Invalid, Sink, Source};

type Build<T> = for<'a> fn(&'a Value, &'a Context) -> BoxFuture<'a, Result<Box<T>, Invalid>>;

/// The selecting key, and the constructor unless this build lacks the Cargo feature of that name.
pub(crate) struct Driver<T: ?Sized>(&'static str, Option<Build<T>>);

macro_rules! driver {
    ($key:literal, $constructor:path) => {
        Driver($key, Some(|table, context| Box::pin(async { $constructor(decode(table)?, context).await })))
    };
    (feature $key:literal, $constructor:path) => {{
        #[cfg(feature = $key)]
        let driver = driver!($key, $constructor);
        #[cfg(not(feature = $key))]
        let driver = Driver($key, None);
        driver
    }};
}

pub(crate) const SOURCES: &[Driver<dyn Source>] = &[
    driver!(feature "kafka", crate::kafka::source),
    driver!(feature "nats", crate::nats::source),
    driver!("feed", crate::feed::source),
    driver!("files", crate::files::source),
    driver!(feature "postgres", crate::sql::postgres_source),
    driver!(feature "sqlite", crate::sql::sqlite_source),
    driver!("webhook", crate::webhook::source),
];

pub(crate) const SINKS: &[Driver<dyn Sink>] = &[
    driver!(feature "kafka", crate::kafka::sink),
    driver!(feature "nats", crate::nats::sink),
    driver!("commands", crate::commands::sink),
    driver!("files", crate::files::sink),
    driver!(feature "postgres", crate::sql::postgres_sink),
    driver!(feature "sqlite", crate::sql::sqlite_sink),
    driver!("webhook", crate::webhook::sink),
];

pub(crate) const DEAD_LETTERS: &[Driver<dyn DeadLetters>] = &[
    driver!("folder", crate::dead_letters::store),
    driver!(feature "postgres", crate::sql::postgres_dead_letters),
    driver!(feature "sqlite", crate::sql::sqlite_dead_letters),
];

/// Makes the driver that `table` selects.
pub(crate) async fn build<T: ?Sized>(
    drivers: &[Driver<T>],
    table: &Value,
    context: &Context,
) -> Result<Box<T>, Invalid> {
    let keys = |drivers: Vec<&Driver<T>>| drivers.iter().map(|driver| driver.0).collect::<Vec<_>>().join(", ");
    let selected: Vec<_> = drivers.iter().filter(|driver| table.get(driver.0).is_some()).collect();
    match selected[..] {
        [Driver(_, Some(build))] => build(table, context).await,
        [Driver(key, None)] => {
            let remedy = format!("use the image, or `cargo build --release -p berth-connect --features {key}`");
            Err(Invalid::new(*key, format!("this build of berth-connect lacks that driver; {remedy}")))
        }
        [] => Err(Invalid::new("", format!("must be a table with one of the keys {}", keys(drivers.iter().collect())))),
        _ => Err(Invalid::new("", format!("may have only one of the keys {}", keys(selected)))),
    }
}

/// Decodes a table of settings, and names the key at which that fails.
pub(crate) fn decode<T: DeserializeOwned>(table: &Value) -> Result<T, Invalid> {
    serde_path_to_error::deserialize(table).map_err(|error| {
        let key = error.path().to_string();
        let cause =
            error.inner().to_string().replace("unknown field", "unknown key").replace("missing field", "missing key");
        // A text in the wrong place may be a secret.
        let cause = match (cause.starts_with("invalid type: string"), cause.rsplit_once(", expected ")) {
            (true, Some((_, expected))) => format!("expected {expected}, not a text"),
            (_, Some(("invalid type: map", expected))) => format!("expected {expected}, not a table"),
            _ => cause,
        };
        let cause = cause.replace("a sequence", "a list").replace("a map", "a table");
        let cause = ["u16", "u32", "u64", "usize"]
            .iter()
            .fold(cause, |cause, name| cause.replace(&format!("expected {name}"), "expected a whole number"));
        Invalid::new(if key == "." { "" } else { &key }, cause)
    })
}
