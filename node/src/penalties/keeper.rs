//! Keeps a node's offences and holds: it stores the offences, passes them to all other nodes, and gives the executors their rules.
//! Without an offence or a hold, it does nothing at all.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::{BootInstant, Seams, Spawner};
use berth_shared::views::finding::{Code, Finding};
use berth_shared::views::penalty_view::{Ask, PenaltyView, Report, Scope};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::build::Build;
use super::ledger::{Ledger, Offence, Penalty, key_of};
use super::{Hold, Request, call};
use crate::checked_json;
use crate::disk::Disk;
use crate::links::Links;
use crate::shard::kinds::Program;
use crate::shard::kinds::penalties::{Penalties, Rule, Ruling};

/// The [`Ledger`] as JSON, with a checksum.
pub(crate) const FILE: &str = "penalties.json";
/// Interval at which penalties and holds expire, and nodes that lack an offence are told.
const INTERVAL: Duration = Duration::from_secs(1);
/// A hold ends after this time unless it is renewed, because its node may be gone.
const HOLD_TIME: TimeLimit = TimeLimit::from_secs(5).plus_trips(2);
/// Limit on the penalties that get a finding. `berth penalties` lists all.
const FINDINGS_MAX: usize = 16;

pub(crate) struct Keeper {
    state: Mutex<State>,
    pub(super) penalties: Arc<Penalties>,
    disk: Weak<dyn Disk>,
    /// The revision in the file. It is locked while the file is written.
    stored: Mutex<u64>,
    changed: Notify,
    is_alarmed: AtomicBool,
    /// A sentence for each command that hangs on this node.
    hangs: Mutex<Vec<String>>,
    /// Their clock has the time on which the nodes agree.
    seams: Seams,
}

#[derive(Default)]
struct State {
    ledger: Ledger,
    /// Counts the changes of the ledger.
    revision: u64,
    /// This node's, once an offence has made it necessary.
    build: Option<&'static Build>,
    /// For each other node, its holds and their end.
    holds: BTreeMap<NodeId, (Vec<Hold>, BootInstant)>,
}

/// For each other node, the start of it that was told, and the revision that it has got.
type Told = BTreeMap<NodeId, (u64, u64)>;

impl Keeper {
    pub(crate) fn new(disk: &Arc<dyn Disk>, program: &Program, seams: Seams) -> Arc<Self> {
        let (disk, penalties) = (Arc::downgrade(disk), program.penalties().clone());
        let (state, stored, changed, is_alarmed, hangs) = Default::default();
        Arc::new(Self { state, penalties, disk, stored, changed, is_alarmed, hangs, seams })
    }

    /// Puts the stored penalties in force. That must precede the first command.
    pub(crate) async fn load(&self) {
        let disk = self.disk.clone();
        match self.seams.spawner.blocking(move || read(&disk)).await {
            Ok(ledger) => self.state.lock().ledger = ledger,
            Err(error) => tracing::warn!(%error, "cannot read {FILE}; other nodes will tell this one of any penalties"),
        }
        self.renew().await;
    }

    /// Runs until dropped.
    pub(crate) async fn run(self: Arc<Self>, links: Links) {
        let mut told = Told::new();
        loop {
            self.renew().await;
            tokio::join!(self.store(self.seams.spawner), self.spread(&links, &mut told));

            if self.is_empty() {
                self.changed.notified().await;
            } else {
                self.seams.spawner.timeout(INTERVAL, self.changed.notified()).await;
            }
        }
    }

    pub(crate) fn answer(&self, ask: &Ask) -> Report {
        let lifted = match ask {
            Ask::List => None,
            Ask::Lift { id } => self.change(|state, now_micros| state.ledger.lift(id, state.build, now_micros)),
        };
        Report { penalties: self.views(), lifted }
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let mut findings: Vec<_> = self.views().iter().take(FINDINGS_MAX).map(PenaltyView::finding).collect();
        findings.extend(self.hangs.lock().iter().map(|text| Code::CommandHangs.finding(text)));
        findings
    }

    /// True while a command hangs on this node, which only a restart can end.
    pub(crate) fn has_hang(&self) -> bool {
        !self.hangs.lock().is_empty()
    }

    pub(super) fn is_alarmed(&self) -> bool {
        self.is_alarmed.load(Ordering::Relaxed)
    }

    /// Takes the result of the watchdog's check.
    pub(super) fn set_watched(&self, is_alarmed: bool, hangs: Vec<String>) {
        self.is_alarmed.store(is_alarmed, Ordering::Relaxed);
        *self.hangs.lock() = hangs;
    }

    pub(super) fn now_micros(&self) -> u64 {
        self.seams.clock.wall_micros()
    }

    pub(super) fn offences(&self) -> Vec<Offence> {
        self.state.lock().ledger.offences.clone()
    }

    /// Adds an offence of this node.
    pub(super) fn record(&self, offence: Offence) {
        self.change(|state, _| state.ledger.merge(offence));
    }

    /// Takes back an offence of this node, because the decision has returned after all.
    pub(super) fn withdraw(&self, offence: u64) {
        self.change(|state, _| state.ledger.lift_offence(offence, Scope::Entity));
    }

    /// Takes the offences that another node knows. They are logged here too, because the log of a crashed node may be lost.
    pub(super) fn learn(&self, mut offences: Vec<Offence>) {
        self.change(|state, now_micros| {
            offences.retain(|offence| offence.is_kept(now_micros) && state.ledger.merge(offence.clone()));
        });
        for Offence { entity, command, cause, .. } in offences.iter().filter(|offence| offence.lifted.is_empty()) {
            let (kind, id) = entity.split_once('/').unwrap_or_default();
            tracing::warn!(kind, id, command, "another node reports that a command {cause}");
        }
    }

    /// Replaces the holds of another node.
    pub(super) fn hold(&self, node: NodeId, holds: Vec<Hold>) {
        let until = self.seams.clock.now() + self.seams.time(HOLD_TIME);
        self.change(|state, _| state.holds.insert(node, (holds, until)));
        self.changed.notify_one();
    }

    /// Writes the file if it is outdated. The watchdog has a spawner of its own, because the node's may be stuck.
    pub(super) async fn store(self: &Arc<Self>, spawner: Spawner) {
        let revision = self.state.lock().revision;
        if self.stored.try_lock().is_some_and(|stored| *stored == revision) {
            return;
        }

        let keeper = self.clone();
        if let Err(error) = spawner.blocking(move || keeper.write()).await {
            tracing::debug!(%error, "cannot store the penalties");
        }
    }

    fn write(&self) -> io::Result<()> {
        let mut stored = self.stored.lock();
        let (revision, bytes) = {
            let state = self.state.lock();
            (state.revision, checked_json::encode(&state.ledger)?)
        };
        self.disk.upgrade().map_or(Ok(()), |disk| disk.write_small(FILE, &bytes))?;
        *stored = revision;
        Ok(())
    }

    /// Ends what has expired, and what concerns only another build.
    async fn renew(&self) {
        let needs_build = self.state.lock().ledger.offences.iter().any(|offence| offence.build.is_some());
        let build = if needs_build { Build::own(self.seams.spawner).await } else { None };
        self.change(|state, _| state.build = state.build.or(build));
    }

    /// Tells each node that has started or connected since the last change.
    async fn spread(&self, links: &Links, told: &mut Told) {
        let (revision, offences) = {
            let state = self.state.lock();
            (state.revision, state.ledger.offences.clone())
        };
        if offences.is_empty() {
            return;
        }

        let members = links.gossip.members().borrow().clone();
        told.retain(|node, _| members.get(*node).is_some());
        let due = members.iter().map(|member| (member.node, (member.edition.generation, revision)));
        let due: Vec<_> = due.filter(|(node, mark)| *node != links.node && told.get(node) != Some(mark)).collect();

        let request = Request::Offences(offences);
        let calls: Vec<_> =
            due.iter().map(|(node, _)| call::<()>(&links.peers, *node, &request, &self.seams)).collect();
        let answers = join_all(calls).await;
        told.extend(due.into_iter().zip(answers).filter_map(|(entry, answer)| answer.map(|()| entry)));
    }

    /// Changes the state, and gives the executors the rules that follow from it. `edit` gets the time in microseconds.
    fn change<T>(&self, edit: impl FnOnce(&mut State, u64) -> T) -> T {
        let (now, now_micros) = (self.seams.clock.now(), self.now_micros());
        let mut state = self.state.lock();
        let before = state.ledger.clone();
        let result = edit(&mut state, now_micros);

        state.ledger.forget_old(now_micros);
        state.holds.retain(|_, (holds, until)| !holds.is_empty() && now < *until);
        if state.ledger != before {
            state.revision += 1;
            self.changed.notify_one();
        }

        let held = state.holds.values().flat_map(|(holds, _)| holds).filter_map(|hold| {
            Some(Rule { entity: key_of(&hold.entity)?, command: hold.command.clone(), ruling: Ruling::Held })
        });
        let rules = state.ledger.penalties(state.build, now_micros).iter().map(Penalty::rule).chain(held).collect();
        self.penalties.replace(rules);
        result
    }

    fn views(&self) -> Vec<PenaltyView> {
        let state = self.state.lock();
        state.ledger.views(state.build, self.now_micros())
    }

    fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.ledger.offences.is_empty() && state.holds.is_empty()
    }
}

fn read(disk: &Weak<dyn Disk>) -> io::Result<Ledger> {
    match disk.upgrade().map_or(Ok(None), |disk| disk.read_small(FILE))? {
        Some(bytes) => Ok(checked_json::decode(&bytes)?),
        None => Ok(Ledger::default()),
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::key::EntityKey;

    use super::*;
    use crate::disk::SimulatedDisk;

    #[tokio::test(start_paused = true)]
    async fn a_hold_ends_with_its_release_or_its_node() {
        let (seams, disk) = (Seams::simulated(1), Arc::new(SimulatedDisk::new()) as Arc<dyn Disk>);
        let keeper = Keeper::new(&disk, &Program::without_derived(Arc::default()), seams.clone());
        let ruling = || keeper.penalties.ruling(&EntityKey::new("drive", "a").unwrap(), "move");
        let holds = vec![Hold { entity: "drive/a".to_owned(), command: "move".to_owned() }];

        keeper.hold(NodeId(1), holds.clone());
        keeper.hold(NodeId(2), Vec::new());
        assert_eq!(ruling(), Some(Ruling::Held));
        assert!(keeper.findings().is_empty());
        keeper.hold(NodeId(1), Vec::new());
        assert_eq!(ruling(), None);

        keeper.hold(NodeId(1), holds);
        seams.spawner.sleep(HOLD_TIME.local()).await;
        keeper.renew().await;
        keeper.store(seams.spawner).await;
        assert_eq!(ruling(), None);
        assert!(!disk.holds(FILE).unwrap());
    }
}
