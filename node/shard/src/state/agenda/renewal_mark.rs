//! The mark that says how far a shard has come in setting the timers of a script kind anew after a deployment. Marks are stored in
//! the agenda, and both halves of a split inherit them.
//!
//! The pass goes round the ids in a circle. A further deployment moves its end and not its position, so frequent deployments do not
//! keep it from reaching the last ids.
//!
//! | key | row |
//! | --- | --- |
//! | lane, `renewal/`, kind | time of the deployment that has changed the kind (8, little-endian); the [`Lap`] (1); the last id that is done; a zero byte; the id at which the pass ends |

use berth_node_storage::record::{AgendaChange, RowSort};
use bytes::Bytes;

/// The default belongs to no deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RenewalMark {
    deployment_micros: u64,
    lap: Lap,
    /// Empty at the start of a lap, and once the pass is done.
    after: String,
    /// The position at which the deployment has found the pass.
    end: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Lap {
    #[default]
    Done = 0,
    /// From `end` to the last id.
    First = 1,
    /// From the first id to `end`.
    Second = 2,
}

impl RenewalMark {
    /// The mark from which the pass goes on under the deployment with this time.
    pub(crate) fn under(self, deployment_micros: u64) -> Self {
        if self.deployment_micros == deployment_micros {
            return self;
        }
        Self { deployment_micros, lap: Lap::First, end: self.after.clone(), after: self.after }
    }

    /// The id after which the pass continues; `None` once it is done.
    pub(crate) fn after(&self) -> Option<&str> {
        (self.lap != Lap::Done).then_some(&self.after)
    }

    /// The mark after a step that has reached this id, or with `None` the last one.
    pub(crate) fn advanced(self, reached: Option<String>) -> Self {
        match (self.lap, reached) {
            (Lap::First, Some(after)) => Self { after, ..self },
            (Lap::First, None) if !self.end.is_empty() => Self { lap: Lap::Second, after: String::new(), ..self },
            (Lap::Second, Some(after)) if after < self.end => Self { after, ..self },
            _ => Self { deployment_micros: self.deployment_micros, ..Self::default() },
        }
    }

    pub(crate) fn key(kind: &str) -> Bytes {
        RowSort::RenewalMark.key_of_kind(kind).into()
    }

    pub(crate) fn row(&self, kind: &str) -> AgendaChange {
        let ids = format!("{}\0{}", self.after, self.end);
        let row = [&self.deployment_micros.to_le_bytes()[..], &[self.lap as u8], ids.as_bytes()].concat();
        AgendaChange { key: Self::key(kind), row: Some(row.into()) }
    }

    pub(crate) fn read(row: &[u8]) -> Option<Self> {
        let (time, rest) = row.split_first_chunk()?;
        let (lap, ids) = rest.split_first()?;
        let lap = *[Lap::Done, Lap::First, Lap::Second].get(usize::from(*lap))?;
        let (after, end) = std::str::from_utf8(ids).ok()?.split_once('\0')?;
        Some(Self { deployment_micros: u64::from_le_bytes(*time), lap, after: after.to_owned(), end: end.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored sample.
    #[test]
    fn marks_have_these_bytes() {
        let mark = RenewalMark { deployment_micros: 0x0102, lap: Lap::Second, after: "a7".into(), end: "k".into() };
        let row = &b"\x02\x01\0\0\0\0\0\0\x02a7\0k"[..];
        assert_eq!(mark.row("seat"), AgendaChange { key: b"\x01renewal/seat"[..].into(), row: Some(row.into()) });
        assert_eq!((RenewalMark::read(row), RenewalMark::read(&row[..11])), (Some(mark), None));
    }

    #[test]
    fn frequent_deployments_continue_the_circle() {
        let (mut mark, mut visited) = (RenewalMark::default(), String::new());
        // Each of the first six steps has a deployment of its own.
        for step in 1..20 {
            mark = mark.under(step.min(6));
            let Some(after) = mark.after() else { continue };
            let id = ["a", "b", "c", "d"].into_iter().find(|id| *id > after).unwrap();
            visited += id;
            mark = mark.advanced((id != "d").then(|| id.to_owned()));
        }
        assert_eq!(visited, "abcdabcda");
    }
}
