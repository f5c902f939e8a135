//! The functions that Rust provides to the built-in modules, and the state of one runtime that they share with it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rquickjs::{Ctx, Exception, Function, Object};

use berth_node_entity::ambient::random_value;
use berth_node_entity::{Cron, Timestamp};

use crate::failures::place_in;
use crate::modules::Sources;

/// Limit on the lines that the scripts of a node log per second.
const LINES_MAX: u32 = 20;
const LINE_BYTES_MAX: usize = 2 * 1024;

/// Where `console` writes.
#[derive(Clone, Debug)]
pub(crate) enum Log {
    /// Standard output, for a program of tests.
    Print,
    Node(Arc<Mutex<Allowance>>),
}

/// The lines that were logged in the present second.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    since: Option<Instant>,
    lines: u32,
}

/// The call that a runtime is running.
#[derive(Debug, Default)]
pub(crate) struct Running {
    pub(crate) deadline: Option<Instant>,
    /// Set once the script was told that its time is over.
    pub(crate) is_late: bool,
    pub(crate) seed: u128,
    pub(crate) draws: u64,
    /// Set while code runs that has run before.
    pub(crate) is_muted: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Shared(Arc<Mutex<Running>>);

impl Shared {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Running> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_late(&self) -> bool {
        let mut running = self.lock();
        running.is_late |= running.deadline.is_some_and(|deadline| now() > deadline);
        running.is_late
    }

    fn draw(&self) -> u128 {
        let mut running = self.lock();
        running.draws += 1;
        random_value(running.seed, running.draws - 1)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a simulated clock stands still while a script runs, and would end no loop"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Sets `globalThis.berthNative`, which the module "berth/shared" takes.
pub(crate) fn install(ctx: &Ctx<'_>, shared: &Shared, sources: Sources, log: Log) -> rquickjs::Result<()> {
    let native = Object::new(ctx.clone())?;
    native.set("runsKinds", matches!(log, Log::Node(_)))?;
    native.set("nextTime", Function::new(ctx.clone(), next_time)?)?;
    let place =
        move |stack: String| serde_json::json!(place_in(&stack).map(|last| sources.call_of_kind(last))).to_string();
    native.set("placeOfKind", Function::new(ctx.clone(), place)?)?;

    let own = shared.clone();
    let random = move || (own.draw() as u64 >> 11) as f64 / (1_u64 << 53) as f64;
    native.set("random", Function::new(ctx.clone(), random)?)?;
    let own = shared.clone();
    native.set("randomId", Function::new(ctx.clone(), move || format!("{:032x}", own.draw()))?)?;
    let own = shared.clone();
    let check_time = move |ctx: Ctx<'_>| match own.is_late() {
        true => Err(Exception::throw_internal(&ctx, "interrupted")),
        false => Ok(()),
    };
    native.set("checkTime", Function::new(ctx.clone(), check_time)?)?;
    let own = shared.clone();
    let write = move |is_warning: bool, line: rquickjs::String<'_>| {
        if !own.lock().is_muted {
            log.write(is_warning, &line.to_string_lossy().unwrap_or_default());
        }
    };
    native.set("log", Function::new(ctx.clone(), write)?)?;
    ctx.globals().set("berthNative", native)
}

/// The first time of a schedule after `now`, both in milliseconds.
fn next_time(ctx: Ctx<'_>, schedule: String, now: f64) -> rquickjs::Result<f64> {
    let cron = Cron::new(&schedule).map_err(|error| Exception::throw_message(&ctx, &error.to_string()))?;
    if !(now.is_finite() && now >= 0.0) {
        return Err(Exception::throw_range(&ctx, "next needs a time in milliseconds since 1970"));
    }
    #[expect(clippy::cast_sign_loss, reason = "it is not negative")]
    let now = Timestamp::from_micros((now as u64).saturating_mul(1000));
    Ok((cron.next(now).as_micros() / 1000) as f64)
}

impl Log {
    fn write(&self, is_warning: bool, line: &str) {
        let Self::Node(allowance) = self else { return println!("{line}") };
        let lines = allowance.lock().unwrap_or_else(PoisonError::into_inner).count(now());
        // As a field, so that its line breaks cannot pass for further entries of the log.
        let text = &line[..line.floor_char_boundary(LINE_BYTES_MAX)];
        match lines {
            ..=LINES_MAX if is_warning => tracing::warn!(text, "a script says"),
            ..=LINES_MAX => tracing::info!(text, "a script says"),
            _ if lines == LINES_MAX + 1 => {
                tracing::warn!("scripts log more than {LINES_MAX} lines a second; the rest is dropped");
            }
            _ => {}
        }
    }
}

impl Allowance {
    /// Counts a line, and returns its number in the present second.
    fn count(&mut self, now: Instant) -> u32 {
        if self.since.is_none_or(|since| now.duration_since(since) >= Duration::from_secs(1)) {
            *self = Self { since: Some(now), lines: 0 };
        }
        self.lines = self.lines.saturating_add(1);
        self.lines
    }
}
