//! What is wrong with this node's disk or files. Each fault is a finding, a gauge, and a reason for `berth status --check` to fail.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use berth_shared::views::finding::{Code, Finding};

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
    /// A repair has left shards out for lack of room, and no sound majority has them.
    NoRoomForRepair,
    /// The disk has needed too many repairs.
    WornOut,
    /// A comparison has found replicas with different data.
    ReplicasDiffer,
    /// Replicas have different histories, as when a node has been given the files of another cluster.
    Contradiction,
}

/// Each fault with its value of the gauge's label, and its finding.
const LABELS: [(Fault, &str, Code); 9] = [
    (Fault::Hangs, "hangs", Code::DiskHangs),
    (Fault::FilesMissing, "files-missing", Code::FilesMissing),
    (Fault::FilesPutBack, "files-put-back", Code::FilesPutBack),
    (Fault::Repairing, "repairing", Code::Repairing),
    (Fault::NoSoundCopy, "no-sound-copy", Code::NoSoundCopy),
    (Fault::NoRoomForRepair, "no-room-for-repair", Code::NoRoomForRepair),
    (Fault::WornOut, "worn-out", Code::WornOut),
    (Fault::ReplicasDiffer, "replicas-differ", Code::ReplicasDiffer),
    (Fault::Contradiction, "contradiction", Code::Contradiction),
];

#[derive(Debug, Default)]
pub(crate) struct DiskFaults {
    /// The present faults, each with a sentence for operators and its shards, if they are known.
    present: Mutex<BTreeMap<Fault, (String, Vec<u16>)>>,
    keeps_files: AtomicBool,
    /// What other nodes are told.
    pub(crate) health: Mutex<DiskHealth>,
}

impl DiskFaults {
    /// Sets or ends a fault. Its beginning is logged.
    pub(crate) fn set(&self, fault: Fault, sentence: Option<String>) {
        self.set_for_shards(fault, sentence, Vec::new());
    }

    pub(crate) fn set_for_shards(&self, fault: Fault, sentence: Option<String>, shards: Vec<u16>) {
        let Some(sentence) = sentence else { return drop(self.present.lock().remove(&fault)) };
        if self.present.lock().insert(fault, (sentence.clone(), shards)).is_none() {
            tracing::warn!("this node has a disk fault: {sentence}");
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
        self.present.lock().values().map(|(sentence, _)| sentence.clone()).collect()
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let present = self.present.lock();
        let finding = |(fault, _, code): &(Fault, &str, Code)| {
            let (sentence, shards) = present.get(fault)?;
            Some(code.finding(format!("disk fault: {sentence}")).with_shards(shards.clone()))
        };
        LABELS.iter().filter_map(finding).collect()
    }

    pub(crate) fn observe(self: &Arc<Self>, metrics: &Metrics) {
        let help = "1 while the node's disk or files have this fault.";
        for (fault, label, _) in LABELS {
            let faults = self.clone();
            let read = move || f64::from(u8::from(faults.has(fault)));
            metrics.page.observed_gauge("berth_node_disk_faults", help, &[("fault", label)], read);
        }
    }
}
