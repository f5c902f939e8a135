//! Once nobody writes any more, each live query shows what a fresh query finds.

use crate::history::{History, Violation};

pub(crate) const FRESH: &str = "live queries end equal to fresh ones";

pub(super) fn check(history: &History) -> Vec<Violation> {
    let differing = history.derived.live.iter().filter(|query| !query.agrees());
    differing.map(|query| Violation::new(FRESH, format!("{query:?}"))).collect()
}
