//! Deployments of scripted kinds as operators see them, and the nodes' reports from which that view is built. Plain values.
//!
//! A change of [`Ask`], [`Answer`] or a type in them is a change of the wire, as in [`crate::protocol::message`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::release_view::{Change, Decision, FoundUses, Kept, Submission, Trial};
use super::script_view::ScriptsView;
use super::trial_view::{Advance, Cursor};
use crate::cluster_version::ClusterVersion;
use crate::ids::ShardId;
use crate::part::Part;

/// Limit on a deployment before compression: its modules and its manifest. Nodes also have one after compression.
pub const BYTES_MAX: usize = 3 * 1024 * 1024;
/// Limit on the script errors in a view.
const ERRORS_MAX: usize = 50;
/// Limit on the busiest entities in a view.
const BUSIEST_MAX: usize = 10;

/// Identifies a deployment. The highest one spreads. The time decides, because numbers are used again after a recovery that has
/// lost deployments, and a former member must not bring those back over later ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeploymentId {
    /// Later than that of the deployment before it, whatever the clocks say.
    pub time_micros: u64,
    /// 0 before the first deployment.
    pub number: u64,
}

/// A deployment without options.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upload {
    /// JavaScript by relative path.
    pub modules: BTreeMap<String, String>,
    /// Deployed kinds that the modules may lack.
    #[serde(default)]
    pub remove: Vec<String>,
}

/// What is wrong with a deployment, and where.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mistake {
    pub message: String,
    pub file: Option<String>,
    pub line: Option<u32>,
    pub column: Option<u32>,
}

/// Why an upload is not deployed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// The previous deployment keeps serving.
    #[error("{0}")]
    Mistake(Mistake),
    /// The same upload may succeed later.
    #[error("{0}")]
    Unavailable(String),
    /// Another deployment serves than the proposal requires.
    #[error("{0}")]
    Outdated(String),
}

/// A request about deployments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// Answered with [`Answer::Report`]. The node reads its store only if `lists_stored`.
    Survey {
        lists_stored: bool,
    },
    Retired1,
    /// Answered with [`Answer::Busiest`].
    Busiest,
    /// For the owner of shard 0. Answered with [`Answer::Decided`].
    Submit(Box<Submission>),
    /// For commands that are named as `kind/command`.
    Uses(Vec<String>),
    History,
    Modules {
        number: u64,
    },
    /// Answered with [`Answer::Scripts`], which has lines only if a time is given.
    Scripts {
        lines_after_micros: Option<u64>,
    },
    /// Answered with [`Answer::Uses`].
    Trial(Trial),
    /// Continues a trial in the shards that have a cursor. Answered with [`Answer::Round`].
    Round(Trial, Vec<Cursor>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    Report(Box<Report>),
    Retired1,
    Busiest(Vec<BusyView>),
    Decided(Result<Decision, Refusal>),
    Uses(FoundUses),
    /// The newest first.
    History(Vec<Kept>),
    /// `None` if the deployment is not kept.
    Modules(Option<BTreeMap<String, String>>),
    Scripts(ScriptsView),
    Round(Vec<Advance>),
}

/// What one node knows and does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub committed: ClusterVersion,
    /// True if the node has the engine, and `scripts.enabled` is set.
    pub runs_scripts: bool,
    /// The highest deployment that it knows.
    pub id: DeploymentId,
    pub summary: Option<Summary>,
    /// The shards that it owns, each with its deployment.
    pub owned: Vec<(Part, DeploymentId, ShardView)>,
    /// The kinds of which those shards have entities, if that was asked for and could be read.
    pub stored: Option<BTreeSet<String>>,
    pub notices: Vec<String>,
    pub errors: Vec<ErrorView>,
}

/// The answer of `GET` and `PUT /v1/deployment`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeploymentView {
    pub deployment: Option<Summary>,
    /// True if all shards and all nodes that have answered have it.
    pub complete: bool,
    /// The others, for people.
    pub waits_for: Vec<String>,
    pub shards: Vec<ShardView>,
    pub notices: Vec<String>,
    /// False if `errors` and `refused` are left empty, because they may quote data that the caller may not see.
    pub shows_errors: bool,
    /// Recent failures of scripts, the newest first.
    pub errors: Vec<ErrorView>,
    /// The mistake in the last upload to this gateway.
    pub refused: Option<Mistake>,
    /// The entities whose scripts have taken the most processor time within the last minute, the busiest first.
    #[serde(default)]
    pub busiest: Vec<BusyView>,
    /// What a `PUT` has changed, or would change.
    #[serde(default)]
    pub changes: Vec<Change>,
}

/// What the scripts of one entity have lately cost on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BusyView {
    pub kind: String,
    /// `None` for a caller without the role `admin`.
    pub entity: Option<String>,
    /// Peer address of the node.
    pub node: String,
    pub runs: u64,
    pub processor_micros: u64,
    /// The command of its slowest run, or `timer`, `delete`, `migrate` or `replay`.
    pub slowest_command: String,
    pub slowest_micros: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub number: u64,
    /// RFC 3339.
    pub time: String,
    pub modules: Vec<String>,
    pub kinds: Vec<KindView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KindView {
    pub name: String,
    pub state_version: u32,
    /// True if its entities can only be read, deleted and erased.
    pub removed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardView {
    pub shard: ShardId,
    /// Peer address of the owner.
    pub node: String,
    /// The number of its deployment; 0 for none.
    pub number: u64,
    /// True while the owner builds a feed or an index.
    pub building: bool,
    /// The passes that run, or that have left entities behind.
    pub migrations: Vec<MigrationView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MigrationView {
    pub kind: String,
    pub state_version: u32,
    pub done: bool,
    /// Entities that the pass has found in the new state version, or brought to it.
    pub migrated: u64,
    pub failed: u64,
}

/// A failure of a script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErrorView {
    /// RFC 3339 in UTC with microseconds, so it sorts as text.
    pub time: String,
    pub node: String,
    /// The number of the node's deployment; 0 if the error is older than that.
    pub deployment: u64,
    pub kind: String,
    pub entity: Option<String>,
    pub message: String,
    pub file: Option<String>,
    pub line: Option<u32>,
    pub column: Option<u32>,
}

impl DeploymentView {
    /// Merges the reports of nodes, each with its peer address, in a cluster that has these parts.
    pub fn of(reports: &[(String, Report)], parts: &[Part]) -> Self {
        let newest = reports.iter().map(|(_, report)| report).max_by_key(|report| report.id);
        let id = newest.map_or_default(|report| report.id);
        let owned = || reports.iter().flat_map(|(_, report)| &report.owned);
        let current: Vec<Part> = owned().filter(|(_, has, _)| *has == id).map(|(part, ..)| *part).collect();
        let mut waits_for: Vec<String> = parts
            .iter()
            .filter(|part| !covers(&current, **part))
            .map(|part| format!("shard {}", part.shard()))
            .collect();
        waits_for.extend(reports.iter().filter(|(_, report)| report.id < id).map(|(node, _)| format!("node {node}")));
        if parts.is_empty() {
            waits_for.push("the first report of a node".to_owned());
        }
        let mut shards: Vec<ShardView> = owned().map(|(.., shard)| shard.clone()).collect();
        shards.sort_by_key(|shard| shard.shard);
        let notices: BTreeSet<&String> = reports.iter().flat_map(|(_, report)| &report.notices).collect();
        let mut errors: Vec<ErrorView> = reports.iter().flat_map(|(_, report)| report.errors.clone()).collect();
        errors.sort_by(|one, other| other.time.cmp(&one.time));
        errors.truncate(ERRORS_MAX);
        Self {
            deployment: newest.and_then(|report| report.summary.clone()),
            complete: waits_for.is_empty(),
            waits_for,
            shards,
            notices: notices.into_iter().cloned().collect(),
            shows_errors: true,
            errors,
            refused: None,
            busiest: Vec::new(),
            changes: Vec::new(),
        }
    }

    /// Adds the busiest of the entities that nodes have named. An entity that has changed its owner gets one row,
    /// with the node of its slowest run.
    #[must_use]
    pub fn with_busiest(self, mut busiest: Vec<BusyView>) -> Self {
        busiest.sort_by_cached_key(|busy| (busy.kind.clone(), busy.entity.clone(), Reverse(busy.slowest_micros)));
        busiest.dedup_by(|other, kept| {
            let is_same = (&other.kind, &other.entity) == (&kept.kind, &kept.entity);
            if is_same {
                kept.runs += other.runs;
                kept.processor_micros += other.processor_micros;
            }
            is_same
        });

        busiest.sort_by_key(|busy| Reverse(busy.processor_micros));
        busiest.truncate(BUSIEST_MAX);
        Self { busiest, ..self }
    }

    /// The view for a caller without the role `admin`.
    #[must_use]
    pub fn without_errors(mut self) -> Self {
        self.busiest.iter_mut().for_each(|busy| busy.entity = None);
        Self { shows_errors: false, errors: Vec::new(), refused: None, ..self }
    }

    /// True if no shard builds an index or migrates entities, so that queries work.
    pub fn is_settled(&self) -> bool {
        self.shards.iter().all(|shard| !shard.building && shard.migrations.iter().all(|pass| pass.done))
    }
}

/// True if `parts` together have all keys of `wanted`. They may be its ancestors or its descendants.
pub fn covers(parts: &[Part], wanted: Part) -> bool {
    let overlapping = parts.iter().filter(|part| part.overlaps(wanted));
    let mut hashes: Vec<_> = overlapping.map(|part| part.hashes().into_inner()).collect();
    hashes.sort_unstable();
    let (start, end) = wanted.hashes().into_inner();
    let covered = hashes.into_iter().fold(u128::from(start), |next, (first, last)| match u128::from(first) <= next {
        true => next.max(u128::from(last) + 1),
        false => next,
    });
    covered > end.into()
}

impl Mistake {
    /// A mistake without a place in a file.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), ..Self::default() }
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(file) = &self.file {
            write!(f, "{file}:")?;
            self.line.into_iter().chain(self.line.and(self.column)).try_for_each(|number| write!(f, "{number}:"))?;
            f.write_str(" ")?;
        }
        f.write_str(&self.message)
    }
}

impl std::error::Error for Mistake {}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(number: u64, owned: &[(Part, u64)]) -> Report {
        let id = |number| DeploymentId { time_micros: number, number };
        let shard = |&(part, number): &(Part, u64)| {
            let (shard, node) = (part.shard(), String::new());
            (part, id(number), ShardView { shard, node, number, building: false, migrations: Vec::new() })
        };
        Report {
            committed: ClusterVersion::NEWEST,
            runs_scripts: true,
            id: id(number),
            summary: None,
            owned: owned.iter().map(shard).collect(),
            stored: None,
            notices: Vec::new(),
            errors: Vec::new(),
        }
    }

    #[test]
    fn the_view_names_what_lags() {
        let (known, halves): (Vec<Part>, Vec<Part>) = (Part::all(1, 1).collect(), Part::all(1, 2).collect());
        let view = |a: Report, b: Report| DeploymentView::of(&[("a".to_owned(), a), ("b".to_owned(), b)], &known);
        assert!(view(report(2, &[(halves[0], 2)]), report(2, &[(halves[1], 2)])).complete);
        assert_eq!(view(report(2, &[(halves[0], 2)]), report(2, &[])).waits_for, ["shard 0"]);
        assert_eq!(view(report(2, &[(halves[0], 2)]), report(1, &[(halves[1], 1)])).waits_for, ["shard 0", "node b"]);
    }

    #[test]
    fn an_entity_of_two_owners_has_one_row() {
        let busy = |id: &str, runs, processor_micros, slowest_micros| BusyView {
            kind: "depot".to_owned(),
            entity: Some(id.to_owned()),
            node: String::new(),
            runs,
            processor_micros,
            slowest_command: String::new(),
            slowest_micros,
        };
        let view = DeploymentView::of(&[("a".to_owned(), report(1, &[]))], &[]);
        let view = view.with_busiest(vec![busy("k", 2, 4, 2), busy("j", 1, 5, 5), busy("k", 1, 3, 3)]);
        assert_eq!(view.busiest, [busy("k", 3, 7, 3), busy("j", 1, 5, 5)]);
    }

    #[test]
    fn a_mistake_begins_with_its_place() {
        let placed = Mistake { file: Some("a.ts".to_owned()), line: Some(3), column: Some(9), ..Mistake::new("no") };
        assert_eq!(placed.to_string(), "a.ts:3:9: no");
        assert_eq!(Mistake { line: None, ..placed }.to_string(), "a.ts: no");
        assert_eq!(Mistake::new("no").to_string(), "no");
    }
}
