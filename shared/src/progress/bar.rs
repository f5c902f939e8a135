//! Shows the progress of a command on standard error: as a bar in a terminal, and otherwise as occasional lines. Short work shows
//! nothing. It never touches standard output.

use std::convert::Infallible;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use super::{Count, Meter, Progress, Tracker};
use crate::seam::{BootInstant, Seams};

/// Time before the bar appears, and between two drawings.
const DRAWN_AFTER: Duration = Duration::from_millis(500);
const DRAW_PAUSE: Duration = Duration::from_millis(200);
/// The pause before a line doubles from the one to the other.
const LINE_PAUSE_MIN: Duration = Duration::from_secs(10);
const LINE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Erases the line from the cursor on.
const ERASE: &str = "\x1b[K";
/// A line that the terminal has wrapped could not be written over.
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

/// Dropping it erases the bar.
#[derive(Debug)]
pub struct Bar {
    seams: Seams,
    tracker: Tracker,
    is_terminal: bool,
    is_drawn: bool,
    began: BootInstant,
    next: BootInstant,
    line_pause: Duration,
}

impl Bar {
    pub fn new(seams: &Seams) -> Self {
        Self::of(seams, io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb"))
    }

    fn of(seams: &Seams, is_terminal: bool) -> Self {
        let began = seams.clock.now();
        let next = began + if is_terminal { DRAWN_AFTER } else { LINE_PAUSE_MIN };
        let (seams, tracker) = (seams.clone(), Tracker::default());
        Self { seams, tracker, is_terminal, is_drawn: false, began, next, line_pause: LINE_PAUSE_MIN }
    }

    /// Shows `meter` while `work` runs, which must not block.
    pub async fn during<T>(seams: &Seams, meter: &Meter, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            done = work => done,
            never = Self::new(seams).follow(|| meter.get()) => match never {},
        }
    }

    /// Shows what `count` returns, until the future is dropped.
    pub async fn follow(mut self, mut count: impl FnMut() -> Option<Count>) -> Infallible {
        loop {
            if let Some(count) = count() {
                self.count(count);
            }
            self.seams.spawner.sleep(DRAW_PAUSE).await;
        }
    }

    /// Shows work that the command counts itself.
    pub fn count(&mut self, count: Count) {
        let progress = self.tracker.track(count, self.seams.clock.now());
        self.show(&progress);
    }

    /// Shows only the time so far, for work that nobody counts.
    pub fn wait(&mut self, work: super::Work) {
        self.count(work.count(super::Unit::Seconds, self.seams.clock.now().since(self.began).as_secs(), None));
    }

    /// Shows work that a node has reported.
    pub fn show(&mut self, progress: &Progress) {
        if let Some(text) = self.text(progress) {
            // A command does not fail because nobody watches it.
            drop(io::stderr().write_all(text.as_bytes()));
        }
    }

    /// Erases the bar, to make room for other output. The next progress draws it again.
    pub fn clear(&mut self) {
        if std::mem::take(&mut self.is_drawn) {
            drop(io::stderr().write_all(ERASE.as_bytes()));
        }
    }

    /// The text to write, if any is due.
    fn text(&mut self, progress: &Progress) -> Option<String> {
        let (now, title) = (self.seams.clock.now(), &progress.title);
        if now < self.next {
            return None;
        }

        if !self.is_terminal {
            self.line_pause = LINE_PAUSE_MAX.min(2 * self.line_pause);
            self.next = now + self.line_pause;
            return Some(format!("Progress: {title}: {progress}\n"));
        }

        (self.is_drawn, self.next) = (true, now + DRAW_PAUSE / 2);
        // In a narrow terminal, the bar is cut off before the figures are. The cursor returns to the first column, so that a line of
        // the log replaces this one.
        let bar = progress.bar(true).unwrap_or_default();
        Some(format!("{WRAP_OFF}{ERASE}{title}: {progress} {bar}{WRAP_ON}\r"))
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::progress::{Unit, Work};

    #[tokio::test(start_paused = true)]
    async fn a_log_gets_few_plain_lines() {
        let seams = Seams::simulated(1);
        let (mut bar, mut lines) = (Bar::of(&seams, false), Vec::new());
        for second in 0..200 {
            lines.extend(bar.text(&Work::Replay.count(Unit::Entities, second, Some(200)).progress()));
            seams.spawner.sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(lines.len(), 5, "{lines:?}");
        assert_eq!(lines[0], "Progress: Replaying the events: 10 of 200 entities (5 %)\n");
    }
}
