//! Decides when a watch that has left the frames returns to them. Most causes pass quickly, so it tries again soon. But each attempt
//! sends a whole result and may hold up a frame for a second, so a watch that keeps leaving tries less often.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_shared::seam::{BootInstant, Seams};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};

/// Times from a stream's first content to the return, for successive departures.
const PAUSES: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(4), Duration::from_secs(16)];
/// After further departures, a watch returns with its first change after this time, so an idle one costs nothing. A watch that has
/// been in the frames for this long begins again with the shortest pause.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Minimum time out of the frames. A stream may get an answer while the owner's view still lacks the index.
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// Updates, each with whether it has a state or a result.
pub(super) type Updates = BoxStream<'static, (bool, Bytes)>;

/// The attempts of one watch to be in the frames.
#[derive(Debug, Default)]
pub(super) struct Returns {
    /// The recent departures after which the watch was not stale.
    departures: usize,
    tried_at: Option<BootInstant>,
    /// Set by the watch's stream, if that ends for a return.
    is_due: Arc<AtomicBool>,
}

/// The stream of a watch that is out of the frames.
struct Absence {
    updates: Updates,
    seams: Seams,
    began_at: BootInstant,
    /// `None` once [`PAUSES`] are used up.
    pause: Option<Duration>,
    shown: Shown,
    is_due: Arc<AtomicBool>,
}

/// What the client has got since the watch has left.
#[derive(Clone, Copy)]
enum Shown {
    Nothing,
    Problem,
    Content { since: BootInstant },
}

impl Returns {
    pub(super) fn note_attempt(&mut self, now: BootInstant) {
        self.tried_at = Some(now);
    }

    /// Returns whether the watch's stream has ended for a return, and forgets that.
    pub(super) fn take_due(&self) -> bool {
        self.is_due.swap(false, Ordering::Relaxed)
    }

    /// Passes on the updates of a watch that has just left the frames, and ends when it should return. A watch that the client knows
    /// to be stale returns in place of its next content, so it stays stale until it is in step with the others.
    pub(super) fn until_due(&mut self, updates: Updates, is_stale: bool, seams: &Seams) -> Updates {
        let began_at = seams.clock.now();
        if self.tried_at.is_some_and(|at| began_at.since(at) >= PAUSE_MAX) {
            self.departures = 0;
        }
        let pause = PAUSES.get(self.departures).copied();
        self.departures += usize::from(!is_stale);
        self.is_due = Arc::default();
        let shown = if is_stale { Shown::Problem } else { Shown::Nothing };
        let absence = Absence { updates, seams: seams.clone(), began_at, pause, shown, is_due: self.is_due.clone() };
        stream::unfold(absence, |mut absence| async move { Some((absence.next().await?, absence)) }).boxed()
    }
}

impl Absence {
    async fn next(&mut self) -> Option<(bool, Bytes)> {
        let Seams { clock, spawner, .. } = &self.seams;
        let update = match (self.shown, self.pause) {
            (Shown::Content { since }, Some(pause)) => {
                spawner.timeout((since + pause).since(clock.now()), self.updates.next()).await
            }
            _ => Some(self.updates.next().await),
        };
        let Some(update) = update else { return self.end().await };
        let ((has_content, message), now) = (update?, clock.now());
        self.shown = match self.shown {
            _ if !has_content => Shown::Problem,
            Shown::Nothing => Shown::Content { since: now },
            Shown::Content { since } if now.since(since) < self.pause.unwrap_or(PAUSE_MAX) => Shown::Content { since },
            Shown::Content { .. } | Shown::Problem => return self.end().await,
        };
        Some((has_content, message))
    }

    /// A frame then has the newest content.
    async fn end(&mut self) -> Option<(bool, Bytes)> {
        let rest = (self.began_at + PAUSE_MIN).since(self.seams.clock.now());
        if !rest.is_zero() {
            self.seams.spawner.sleep(rest).await;
        }
        self.is_due.store(true, Ordering::Relaxed);
        None
    }
}
