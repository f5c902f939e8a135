//! Looks after the files in use, once a second: it records how far the journal reaches, and puts back files that were removed or
//! replaced.

use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::seam::Seams;
use tokio_util::sync::CancellationToken;

use super::disk_faults::{DiskFaults, Fault};
use crate::disk::Disk;
use crate::journal::{EndRecorder, Journal};

/// The manual promises this interval for the journal's end.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time for which files that were put back count as a fault. Whatever has removed them may do so again.
const SHOWN_FOR: Duration = Duration::from_mins(5);
/// Limit on the files that a notice names.
const NAMED_MAX: usize = 4;

/// Runs until `closed`, and then records the end of the closed journal.
pub(crate) async fn record_journal_end(
    journal: Journal,
    disk: Weak<dyn Disk>,
    closed: CancellationToken,
    seams: Seams,
) {
    let (mut recorder, mut has_failed) = (EndRecorder::new(journal), false);
    loop {
        let (began, is_last) = (seams.clock.now(), closed.is_cancelled());
        let Some(disk) = disk.upgrade() else { return };
        let recorded;
        (recorded, recorder) = seams.spawner.blocking(move || (recorder.record(&*disk), recorder)).await;
        if !std::mem::replace(&mut has_failed, recorded.is_err())
            && let Err(error) = recorded
        {
            tracing::error!(%error, "cannot record how far the journal reaches, so the loss of its end would go unnoticed");
        }
        if is_last {
            return;
        }
        let pause = INTERVAL.saturating_sub(seams.clock.now().since(began));
        seams.spawner.timeout(pause, closed.cancelled()).await;
    }
}

/// Runs until dropped. It must outlast the closing of the files, whose syncs may be waiting for it.
pub(crate) async fn put_back(disk: Weak<dyn Disk>, faults: Arc<DiskFaults>, seams: Seams) {
    let mut shown_until = seams.clock.now();
    loop {
        seams.spawner.sleep(INTERVAL).await;
        let (disk, found) = (disk.clone(), faults.clone());
        if seams.spawner.blocking(move || disk.upgrade().is_some_and(|disk| check(&*disk, &found))).await {
            shown_until = seams.clock.now() + SHOWN_FOR;
        } else if seams.clock.now() >= shown_until {
            faults.set(Fault::FilesPutBack, None);
        }
    }
}

/// Waits until [`put_back`] has nothing to do. Closing a removed file would delete its content.
pub(crate) async fn until_in_place(disk: &Arc<dyn Disk>, seams: &Seams) {
    loop {
        let disk = disk.clone();
        if seams.spawner.blocking(move || disk.displaced().is_empty()).await {
            return;
        }
        seams.spawner.sleep(INTERVAL).await;
    }
}

/// Returns whether files were put back. Blocks.
fn check(disk: &dyn Disk, faults: &DiskFaults) -> bool {
    let (names, was_missing) = (disk.displaced(), faults.has(Fault::FilesMissing));
    if names.is_empty() && !was_missing {
        return false;
    }
    let what = match names.len() {
        1..=NAMED_MAX => names.join(", "),
        _ => "files".to_owned(),
    };
    let cause = format!("something has removed or replaced {what} in its data directory");
    let advice = "Do not stop it: it acknowledges nothing, but may have the only copy";
    if !was_missing {
        faults.set(Fault::FilesMissing, Some(format!("{cause}, and it is putting them back. {advice}")));
    }
    if let Err(error) = disk.put_back() {
        faults.set(Fault::FilesMissing, Some(format!("{cause}, and it cannot put them back: {error}. {advice}")));
        return false;
    }
    faults.set(Fault::FilesPutBack, Some(format!("{cause}. Everything is back in place; find out what did that")));
    faults.set(Fault::FilesMissing, None);
    true
}
