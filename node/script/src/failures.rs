//! Turns what a script has thrown into a [`Failure`] with a place.

use std::time::Duration;

use rquickjs::{Coerced, Ctx, Error, FromJs, Type, Value};

use berth_node_entity::script::{Cause, Failure, Modules, Place};

use crate::machine::MEMORY_BYTES_MAX;
use crate::modules::{Sources, is_built_in};

/// The first place in a stack trace of these modules that is in a user's file.
pub fn own_place(modules: &Modules, stack: &str) -> Option<Place> {
    place_in(&Sources::new(modules).unbundled(stack))
}

/// The first place in a stack trace that is in no built-in module.
pub(crate) fn place_in(stack: &str) -> Option<Place> {
    stack.lines().find_map(place_of_frame)
}

/// Reads `at name (file:line:column)` or `at file:line:column`.
fn place_of_frame(frame: &str) -> Option<Place> {
    let frame = frame.trim().strip_prefix("at ")?;
    let place = frame.strip_suffix(')').and_then(|frame| frame.split_once(" (")).map_or(frame, |(_, place)| place);
    let mut parts = place.rsplitn(3, ':');
    let (column, line, file) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?, parts.next()?);
    // Names such as `<input>` are those of texts that the script has parsed.
    (!is_built_in(file) && !file.starts_with('<')).then(|| Place { file: file.to_owned(), line, column })
}

/// Reads `at name (package/file)`, which has no line.
fn package_of_frame(frame: &str) -> Option<&str> {
    let file = frame.trim().strip_prefix("at ")?.strip_suffix(')')?.split_once(" (")?.1;
    (file.contains('/') && !file.contains(':') && !is_built_in(file)).then_some(file)
}

/// Takes the pending exception out of `ctx`, if `error` is one.
pub(crate) fn caught(ctx: &Ctx<'_>, error: Error, sources: &Sources) -> Failure {
    match error {
        Error::Exception => of_thrown(ctx, ctx.catch(), sources),
        Error::Allocation => out_of_memory(),
        Error::WouldBlock => Failure::invalid("a module waits for a promise that is never settled"),
        error => Failure::invalid(error.to_string()),
    }
}

fn of_thrown<'js>(ctx: &Ctx<'js>, thrown: Value<'js>, sources: &Sources) -> Failure {
    // QuickJS throws null if it has no memory for an error.
    if matches!(thrown.type_of(), Type::Null | Type::Uninitialized) {
        return out_of_memory();
    }
    let member = |name: &str| {
        let text = thrown.as_object()?.get::<_, Option<rquickjs::String<'js>>>(name).ok()??;
        text.to_string_lossy().ok()
    };
    let stack = sources.unbundled(&member("stack").unwrap_or_default());
    let mut failure = match (member("name").as_deref(), member("message"), member("rejected")) {
        (Some("InternalError"), Some(message), _) if message.starts_with("out of memory") => out_of_memory(),
        (Some("Mistake"), Some(message), _) => Failure::invalid(message),
        (Some(name), Some(message), _) => Failure::new(Cause::Thrown, format!("{name}: {message}")),
        (.., Some(code)) => Failure::invalid(format!("only decide may reject, but {code:?} was thrown elsewhere")),
        _ => {
            let text = Coerced::<String>::from_js(ctx, thrown.clone()).map(|text| text.0);
            Failure::new(Cause::Thrown, format!("it threw {}", text.unwrap_or_else(|_| "a value".to_owned())))
        }
    };
    // Reading the value may have thrown again.
    drop(ctx.catch());
    let own: Vec<&str> = stack.lines().filter(|frame| place_of_frame(frame).is_some()).collect();
    if let Some(file) = stack.lines().find_map(package_of_frame).filter(|_| own.is_empty()) {
        failure.message = format!("{file}: {}", failure.message);
    }
    failure.at(place_in(&stack)).with_stack(own.join("\n"))
}

pub(crate) fn too_long(time_max: Duration) -> Failure {
    Failure::new(Cause::Time, format!("it ran longer than {time_max:?}"))
}

/// Names the limit that loading has passed, if any. A package may have caught the error of a full heap, and failed in another way.
pub(crate) fn of_loading(failure: Failure, taken_bytes: usize) -> Failure {
    if failure.cause == Cause::Time {
        return Failure {
            message: format!("{}, which is the limit for loading: ten times scripts.time_max", failure.message),
            ..failure
        };
    }
    if failure.cause != Cause::Memory && taken_bytes < MEMORY_BYTES_MAX / 16 * 15 {
        return failure;
    }
    let mebibytes = MEMORY_BYTES_MAX >> 20;
    let message = format!(
        "loading the modules needs more than {mebibytes} MiB of memory; use fewer or smaller schemas, packages and constants"
    );
    Failure { cause: Cause::Memory, message, ..failure }
}

pub(crate) fn out_of_memory() -> Failure {
    Failure::new(Cause::Memory, format!("it needs more than {} MiB of memory", MEMORY_BYTES_MAX >> 20))
}
