//! What is wrong with this node's disk or files. Each fault is a notice, a gauge, and a reason for `berth status --check` to fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use berth_shared::views::cluster_view::DISK_FAULT;

use crate::cluster::membership::DiskHealth;
use crate::metrics::Metrics;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// An operation does not return.
    Hangs,
    /// Files in use were removed or replaced, and are not back yet.
    FilesMissing,
    /// They were put back a short while ago.
    FilesPutBack,
    /// Other nodes are rebuilding damaged replicas.
    Repairing,
    /// A repair waits for a sound majority of some shard.
    NoSoundCopy,
    /// The disk has needed too many repairs.
    WornOut,
    /// A comparison has found replicas with different data.
    ReplicasDiffer,
    /// Replicas have different histories, as when a node has been given the files of another cluster.
    Contradiction,
}

/// Each fault with its value of the gauge's label.
const LABELS: [(Fault, &str); 8] = [
    (Fault::Hangs, "hangs"),
    (Fault::FilesMissing, "files-missing"),
    (Fault::FilesPutBack, "files-put-back"),
    (Fault::Repairing, "repairing"),
    (Fault::NoSoundCopy, "no-sound-copy"),
    (Fault::WornOut, "worn-out"),
    (Fault::ReplicasDiffer, "replicas-differ"),
    (Fault::Contradiction, "contradiction"),
];

#[derive(Debug, Default)]
pub(crate) struct DiskFaults {
    /// The present faults, each with a sentence for operators.
    present: Mutex<BTreeMap<Fault, String>>,
    keeps_files: AtomicBool,
    /// What other nodes are told.
    pub(crate) health: Mutex<DiskHealth>,
}

impl DiskFaults {
    /// Sets or ends a fault. Its beginning is logged.
    pub(crate) fn set(&self, fault: Fault, sentence: Option<String>) {
        let Some(sentence) = sentence else { return drop(self.present.lock().remove(&fault)) };
        if self.present.lock().insert(fault, sentence.clone()).is_none() {
            tracing::warn!("this node has a {DISK_FAULT}{sentence}");
        }
    }

    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.present.lock().contains_key(&fault)
    }

    /// True while the node cannot use its files.
    pub(crate) fn is_unusable(&self) -> bool {
        self.has(Fault::Hangs) || self.has(Fault::FilesMissing)
    }

    /// True while a repair keeps damaged files.
    pub(crate) fn keeps_files(&self) -> bool {
        self.keeps_files.load(Ordering::Relaxed)
    }

    pub(crate) fn set_keeps_files(&self, keeps_files: bool) {
        self.keeps_files.store(keeps_files, Ordering::Relaxed);
    }

    pub(crate) fn sentences(&self) -> Vec<String> {
        self.present.lock().values().cloned().collect()
    }

    pub(crate) fn notice(&self) -> Option<String> {
        let sentences = self.sentences();
        (!sentences.is_empty()).then(|| format!("{DISK_FAULT}{}", sentences.join("; ")))
    }

    pub(crate) fn observe(self: &Arc<Self>, metrics: &Metrics) {
        let help = "1 while the node's disk or files have this fault.";
        for (fault, label) in LABELS {
            let faults = self.clone();
            let read = move || f64::from(u8::from(faults.has(fault)));
            metrics.page.observed_gauge("berth_node_disk_faults", help, &[("fault", label)], read);
        }
    }
}
