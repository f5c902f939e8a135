//! Renders the state of a cluster as text. Pure.

use std::fmt::Write as _;

use berth_shared::cluster_version::VersionView;
use berth_shared::ids::NodeId;
use berth_shared::progress::Progress;
use berth_shared::progress::text::{self, brief, bytes};
use berth_shared::views::cluster_view::{GroupView, MemberView, MoveView};
use berth_shared::views::finding::{Code, Finding, Severity};
use berth_shared::views::region_view::RegionsView;
use berth_shared::views::report::{Load, NodeState};
use berth_shared::views::split_view::SplitsView;

use super::waiting::{counted, waiting};
use super::{Seen, is_placed, names};
use crate::table;

/// Maximum number of moves listed, and of lines of progress; the rest are counted.
const MOVES_MAX: usize = 20;

/// Characters and colours that the output may use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Style {
    pub(super) is_terminal: bool,
    has_colours: bool,
}

#[derive(Clone, Copy)]
enum Colour {
    Bold,
    Green,
    Yellow,
    Red,
}

impl Style {
    pub(super) const fn of(is_terminal: bool, without_colours: bool) -> Self {
        Self { is_terminal, has_colours: is_terminal && !without_colours }
    }

    fn paint(self, colour: Colour, text: &str) -> String {
        let code = match colour {
            Colour::Bold => 1,
            Colour::Red => 31,
            Colour::Green => 32,
            Colour::Yellow => 33,
        };
        if self.has_colours { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    fn bar(self, part: u64, whole: u64) -> String {
        text::bar(part, whole, self.is_terminal)
    }
}

pub(super) fn show(seen: &Seen, style: Style) -> String {
    let mut out = String::new();
    title(&mut out, seen, style);
    members(&mut out, seen, style);
    regions(&mut out, seen, style);
    splits(&mut out, seen, style);
    balance(&mut out, seen, style);
    moves(&mut out, seen, style);
    progress(&mut out, seen, style);
    seen.deployment.iter().flat_map(super::deployment::summary).for_each(|text| line(&mut out, &text));
    super::busiest::lines(&seen.busiest).iter().for_each(|text| line(&mut out, text));
    let mut waited_for = waiting(seen);
    waited_for.extend(seen.deployment.iter().flat_map(super::deployment::waiting));
    if waited_for.is_empty() {
        line(&mut out, &style.paint(Colour::Green, "The cluster waits for nothing."));
    } else {
        line(&mut out, &style.paint(Colour::Bold, "Waiting for"));
        waited_for.iter().for_each(|what| line(&mut out, &format!("  - {what}")));
    }
    findings(&mut out, seen, style);
    out
}

fn findings(out: &mut String, seen: &Seen, style: Style) {
    let all = seen.findings();
    // The title has one line for all nodes that hold the version.
    let listed: Vec<&Finding> = all.iter().filter(|finding| !finding.is(Code::VersionHeld)).collect();
    if !listed.is_empty() {
        line(out, &style.paint(Colour::Bold, "Findings"));
    }
    for alike in listed.chunk_by(|one, other| one.code == other.code) {
        let Finding { severity, code, runbook, .. } = alike[0];
        // A later release may have findings whose runbooks this program lacks.
        let is_known = Code::ALL.iter().any(|known| known.as_str() == code);
        let runbook = if is_known { format!("berth runbook {code}") } else { runbook.clone() };
        let name = format!("{} {code}", severity.as_str());
        let name = match severity {
            Severity::Critical => style.paint(Colour::Red, &name),
            Severity::Warning => style.paint(Colour::Yellow, &name),
            Severity::Info => name,
        };
        line(out, &format!("  {name} ({runbook})"));
        for Finding { node, text, .. } in alike {
            let subject = node.as_ref().map(|address| format!("{}: ", names::of_address(seen, address)));
            line(out, &format!("    - {}{text}", subject.unwrap_or_default()));
        }
    }
}

fn line(out: &mut String, text: &str) {
    // Writing to a string cannot fail.
    let _ = writeln!(out, "{}", text.trim_end());
}

fn title(out: &mut String, seen: &Seen, style: Style) {
    let name =
        seen.cluster.cluster.map_or_else(|| "No cluster answers".to_owned(), |cluster| format!("Cluster {cluster}"));
    let shards = seen.shards.shards.len();
    let members = seen.cluster.members.len();
    let epoch = seen.cluster.plan_epoch;
    let numbers = format!("{}, {}, plan {epoch}", counted(members, "member"), counted(shards, "shard"));
    let version = seen.cluster.version.as_ref();
    let committed = version.map_or_default(|version| format!(", cluster version {}", version.committed));
    line(out, &format!("{}: {numbers}{committed}", style.paint(Colour::Bold, &name)));
    // Not among what the cluster waits for: operators wait for that list to be empty between the steps of an update.
    let holding = seen.findings().iter().filter(|finding| finding.is(Code::VersionHeld)).count();
    if holding > 0 {
        let nodes = counted(holding, "node");
        line(
            out,
            &format!("The version is held by cluster.hold_version on {nodes}. The update can still be reversed."),
        );
    } else if let Some(VersionView { newest, waits_for, .. }) =
        version.filter(|version| version.committed < version.newest)
    {
        let when = match waits_for.is_empty() {
            true => "all nodes have answered for 10 s".to_owned(),
            false => format!("these are updated: {}", waits_for.join(", ")),
        };
        line(out, &format!("The update can still be reversed. Version {newest} is committed once {when}."));
    }
    line(out, "");
}

// ---- Members

const HEADINGS: [&str; 14] = [
    "node",
    "pod",
    "address",
    "state",
    "region",
    "zone",
    "machine",
    "program",
    "cpu",
    "of mean",
    "entity cache",
    "requests/s",
    "owns",
    "holds",
];
/// The column that is shown only on Kubernetes.
const POD: usize = 1;
/// The column that has a colour.
const STATE: usize = 3;
/// The column that is shown only in a cluster with regions.
const REGION: usize = 4;
/// The column that is shown only if a node names its machine.
const MACHINE: usize = 6;
/// The column that is shown only once the planner has measured the load.
const OF_MEAN: usize = 9;
/// First column with numbers, which are aligned to the right.
const NUMBERS_FROM: usize = 8;

struct Row {
    cells: [String; 14],
    colour: Option<Colour>,
    held: u64,
}

fn members(out: &mut String, seen: &Seen, style: Style) {
    let rows: Vec<Row> = seen.cluster.members.iter().map(|member| row(seen, member)).collect();
    let has_machines = seen.cluster.members.iter().any(|member| member.machine.is_some());
    let is_shown = |column: usize| match column {
        POD => seen.cluster.members.iter().any(|member| member.pod.is_some()),
        REGION => seen.cluster.regions.is_some(),
        MACHINE => has_machines,
        OF_MEAN => seen.cluster.balance.as_ref().is_some_and(|balance| !balance.nodes.is_empty()),
        _ => true,
    };
    let shown = |cells: &[String; 14], bar: String| -> Vec<String> {
        (0..cells.len()).filter(|column| is_shown(*column)).map(|column| cells[column].clone()).chain([bar]).collect()
    };
    let place = |column: usize| (0..column).filter(|before| is_shown(*before)).count();
    let most = rows.iter().map(|row| row.held).max().unwrap_or(0);
    let mut cells = vec![shown(&HEADINGS.map(str::to_owned), String::new())];
    for row in &rows {
        cells.push(shown(&row.cells, if most > 0 { style.bar(row.held, most) } else { String::new() }));
    }

    let lines = table::lines(cells, place(NUMBERS_FROM)..place(HEADINGS.len()));
    line(out, &style.paint(Colour::Bold, &lines[0]));
    for (text, row) in lines[1..].iter().zip(&rows) {
        let state = &row.cells[STATE];
        let painted = row.colour.map_or_else(|| state.clone(), |colour| style.paint(colour, state));
        line(out, &text.replacen(&format!("  {state}  "), &format!("  {painted}  "), 1));
    }
    line(out, "");
}

fn row(seen: &Seen, member: &MemberView) -> Row {
    let unknown = || "-".to_owned();
    let shards = || seen.shards.shards.iter().map(|shard| &shard.group);
    let is_it = |node: &NodeId| Some(*node) == member.id;
    let owned = shards().filter(|group| group.owner.as_ref().is_some_and(is_it)).count();
    let held = shards().filter(|group| group.replicas.iter().any(is_it)).count();
    let (state, colour) = state(member);
    // The last figures of a silent node would pass for present ones.
    let is_silent = !member.answered || member.suspected_since.is_some();
    let load = member.load.filter(|_| !is_silent);
    Row {
        cells: [
            member.id.map_or_else(unknown, |id| id.to_string()),
            member.pod.clone().unwrap_or_else(unknown),
            member.address.clone(),
            state.to_owned(),
            member.region.clone().unwrap_or_else(unknown),
            member.zone.clone().unwrap_or_else(unknown),
            member.machine.clone().unwrap_or_else(unknown),
            member.version.clone().unwrap_or_else(unknown),
            load.map_or_else(unknown, |load: Load| format!("{} %", load.cpu_percent)),
            super::load::of_node(seen, member.id).filter(|_| !is_silent).unwrap_or_else(unknown),
            load.map_or_else(unknown, |load| bytes(load.resident_bytes)),
            load.map_or_else(unknown, |load| load.requests_per_second.to_string()),
            owned.to_string(),
            held.to_string(),
        ],
        colour,
        held: held as u64,
    }
}

fn state(member: &MemberView) -> (&'static str, Option<Colour>) {
    match (member.state, &member.suspected_since) {
        (_, Some(_)) => ("suspected", Some(Colour::Red)),
        _ if !member.answered => ("no answer", Some(Colour::Red)),
        (Some(NodeState::Ready), None) => ("ready", Some(Colour::Green)),
        (Some(NodeState::Joining), None) => ("joining", Some(Colour::Yellow)),
        (Some(NodeState::Recovering), None) => ("recovering", Some(Colour::Yellow)),
        (Some(NodeState::Leaving), None) => ("leaving", Some(Colour::Yellow)),
        (None, None) => ("unknown", None),
    }
}

// ---- Regions

fn regions(out: &mut String, seen: &Seen, style: Style) {
    let Some(RegionsView { nodes, preferred, majority_shards, .. }) = &seen.cluster.regions else { return };
    let sizes: Vec<String> =
        nodes.iter().map(|(region, nodes)| format!("{region} ({})", counted(*nodes, "node"))).collect();
    if sizes.is_empty() {
        return;
    }
    let owners = match preferred.is_empty() {
        true => "Owners are in all regions; cluster.preferred_regions changes that.".to_owned(),
        false => format!("Owners prefer {}.", preferred.join(", then ")),
    };
    line(out, &format!("{}: {}. {owners}", style.paint(Colour::Bold, "Regions"), sizes.join(", ")));
    if !majority_shards.is_empty() {
        let shards = counted(majority_shards.len(), "shard");
        let system = if majority_shards.contains(&u16::MAX) { ", counting the system shard," } else { "" };
        line(out, &style.paint(Colour::Red, &format!("{shards}{system} would not survive the loss of one region.")));
    }
    line(out, "");
}

// ---- Load, splits and moves

fn balance(out: &mut String, seen: &Seen, style: Style) {
    let lines = super::load::lines(seen);
    if !lines.is_empty() {
        line(out, &style.paint(Colour::Bold, "Load"));
        lines.iter().for_each(|text| line(out, &format!("  - {text}")));
        line(out, "");
    }
}

fn splits(out: &mut String, seen: &Seen, style: Style) {
    let Some(SplitsView { shards, planned, policy, .. }) = &seen.cluster.splits else { return };
    if shards < planned {
        let bar = style.bar((*shards).into(), (*planned).into());
        line(out, &format!("{}   {bar}  {shards} of {planned} shards", style.paint(Colour::Bold, "Splitting")));
        line(out, "");
    } else if let Some(policy) = policy {
        // Not among what the cluster waits for, because scripts wait for that list to be empty.
        line(out, &format!("{}: {policy}.", style.paint(Colour::Bold, "Automatic split")));
        line(out, "");
    }
}

fn moves(out: &mut String, seen: &Seen, style: Style) {
    let placed: Vec<bool> = seen.shards.shards.iter().filter_map(|shard| is_placed(seen, &shard.group)).collect();
    if !placed.is_empty() {
        let (are, all) = (placed.iter().filter(|is| **is).count(), placed.len());
        let bar = style.bar(are as u64, all as u64);
        let shards = counted(all, "shard");
        // The system shard is not among those that the title counts.
        let is_system_misplaced = seen.cluster.system.as_ref().and_then(|group| is_placed(seen, group)) == Some(false);
        let system = if is_system_misplaced { ", but not the system shard" } else { "" };
        line(out, &format!("{}  {bar}  {are} of {shards}{system}", style.paint(Colour::Bold, "As planned")));
        line(out, "");
    }
    let moves: Vec<(String, &MoveView)> = seen.groups().filter_map(moving).collect();
    if moves.is_empty() {
        return;
    }
    line(out, &style.paint(Colour::Bold, "Moves"));
    let rows = moves.iter().take(MOVES_MAX).map(|(name, moving)| {
        let since =
            seen.since(moving.since.as_deref()).map_or_else(String::new, |since| format!("for {}", brief(since)));
        [name.clone(), moving.step.clone(), names::of_node(seen, moving.target), since]
    });
    out.push_str(&table::text("  ", rows));
    if let Some(rest) = moves.len().checked_sub(MOVES_MAX).filter(|rest| *rest > 0) {
        line(out, &format!("  and {rest} more"));
    }
    line(out, "");
}

fn moving((name, group): (String, &GroupView)) -> Option<(String, &MoveView)> {
    Some((name, group.moving.as_ref()?))
}

fn progress(out: &mut String, seen: &Seen, style: Style) {
    let all = &seen.cluster.progress;
    if all.is_empty() {
        return;
    }

    line(out, &style.paint(Colour::Bold, "Progress"));
    let name = |id: &String| {
        let member = seen.cluster.members.iter().find(|member| member.id.is_some_and(|node| node.to_string() == *id));
        member.map_or_else(|| id.clone(), |member| names::of_address(seen, &member.address))
    };
    let subject = |progress: &Progress| {
        let target = progress.target.as_ref().map_or_default(|id| format!(" to {}", name(id)));
        let node = progress.node.as_ref().map_or_else(|| "-".to_owned(), |address| names::of_address(seen, address));
        format!("{node}: {}{target}", progress.title)
    };
    let rows = all.iter().take(MOVES_MAX).map(|progress| {
        let bar = progress.bar(style.is_terminal).map_or_default(|bar| bar + "  ");
        let figures = progress.to_string();
        let figures = if progress.is_stalled() { style.paint(Colour::Yellow, &figures) } else { figures };
        [subject(progress), bar + &figures]
    });
    out.push_str(&table::text("  ", rows));
    if all.len() > MOVES_MAX {
        line(out, &format!("  and {} more", all.len() - MOVES_MAX));
    }
    line(out, "");
}
