//! Collects the lines that kinds log on this thread, in either language, for the report of their decision. The methods
//! of a kind have no place for them. It writes no log itself.

use std::cell::RefCell;
use std::marker::PhantomData;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The log target of the lines that scripts write.
pub const SCRIPT_TARGET: &str = "berth_node_script::log";
/// A longer line is cut.
pub const LINE_BYTES_MAX: usize = 2 * 1024;
/// Limit on the lines that a collector holds.
const LINES_MAX: usize = 4096;

thread_local! {
    static CURRENT: RefCell<Option<(Occasion, Collected)>> = const { RefCell::new(None) };
}

/// Collects on this thread until it is dropped.
#[derive(Debug)]
pub struct Collector {
    outer: Option<(Occasion, Collected)>,
    /// Keeps it on its thread, and out of futures that may move.
    _thread: PhantomData<*const ()>,
}

/// The decision for which a kind's code runs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Occasion {
    pub command: &'static str,
    pub trace_id: Option<u128>,
}

#[derive(Debug, Default)]
pub struct Collected {
    pub lines: Vec<Line>,
    /// The lines that a limit has refused.
    pub dropped: u64,
    /// The time for which scripts have waited for a free worker.
    pub waited: Duration,
}

#[derive(Clone, Debug)]
pub struct Line {
    pub level: Level,
    pub text: String,
    /// As `kind/id`. It tells apart the decisions of scripts that have run as one batch.
    pub entity: Option<String>,
    /// True if the log has the line already, as for a kind in Rust.
    pub is_logged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    Debug,
    Info,
    Warn,
    Error,
}

impl Collector {
    pub fn begin(occasion: Occasion) -> Self {
        Self { outer: CURRENT.replace(Some((occasion, Collected::default()))), _thread: PhantomData }
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        CURRENT.set(self.outer.take());
    }
}

impl Level {
    pub const ALL: [Self; 4] = [Self::Debug, Self::Info, Self::Warn, Self::Error];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

/// `None` if nothing collects on this thread.
pub fn occasion() -> Option<Occasion> {
    CURRENT.with_borrow(|current| current.as_ref().map(|(occasion, _)| *occasion))
}

/// Names the command that runs from now on.
pub fn set_command(command: &'static str) {
    CURRENT.with_borrow_mut(|current| {
        if let Some((occasion, _)) = current {
            occasion.command = command;
        }
    });
}

/// Returns `None` if nothing collects on this thread.
pub fn with<T>(change: impl FnOnce(&mut Collected) -> T) -> Option<T> {
    CURRENT.with_borrow_mut(|current| current.as_mut().map(|(_, collected)| change(collected)))
}

pub fn take() -> Collected {
    with(std::mem::take).unwrap_or_default()
}

pub fn take_lines() -> Vec<Line> {
    with(|collected| std::mem::take(&mut collected.lines)).unwrap_or_default()
}

/// Gives the line back if no collector has room for it.
pub fn add(mut line: Line) -> Option<Line> {
    line.text.truncate(line.text.floor_char_boundary(LINE_BYTES_MAX));
    if with(|collected| collected.lines.len() < LINES_MAX) != Some(true) {
        return Some(line);
    }

    with(|collected| collected.lines.push(line));
    None
}
