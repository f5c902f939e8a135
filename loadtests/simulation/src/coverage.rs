//! Counts what a run has exercised, so that a summary shows whether the checks had anything to judge. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_node::entity::CallResult;

use crate::history::History;
use crate::history::calls::{Calls, End};
use crate::history::deployments::Way;
use crate::history::families::{self, Families, Outcome};
use crate::history::wards::Wards;
use crate::ward::{Change, GONE};

/// Returns the counts that are not zero.
pub fn of(history: &History) -> Vec<(&'static str, usize)> {
    let (seen, erased) = (&history.lifecycle, |end| matches!(end, End::Erased(_)));
    let erased_payers = history.calls.lives.iter().filter(|life| erased(life.end)).count();
    let has_split = history.observed.changes.doubled > 0;
    let shifts = history.observed.changes.shifts;
    let shown = |way| history.deployments.disclosures.iter().filter(|disclosure| disclosure.way == way).count();
    let mut counts = vec![
        ("seeds with a split", has_split.into()),
        ("seeds with a shift", (shifts.plans > 0).into()),
        ("shifts of an owner", shifts.hand_offs),
        ("shifts of a replica", shifts.copies),
        ("shifts undone", shifts.undone),
        ("other plans while a shard was shifted", shifts.replanned),
        ("seeds with a node away while a shard was shifted", shifts.met_absence.into()),
        ("seeds with a failover", has_failover(history).into()),
        ("seeds with erased members or payers", (seen.erasures + erased_payers > 0).into()),
        ("live queries compared", history.derived.live.len()),
        ("messages of live queries", history.derived.live.iter().map(|query| query.messages).sum()),
        ("names claimed", seen.wishes),
        ("names seen held", seen.holdings.len()),
        ("members erased", seen.erasures),
        ("payers erased", erased_payers),
        ("deployments", history.deployments.releases.len()),
        (
            "deployments that left a shard or node behind",
            history.deployments.releases.iter().filter(|it| !it.is_complete).count(),
        ),
        ("commands of scripts", history.deployments.commands.len()),
        ("queries of scripted kinds", history.deployments.queries.len()),
        ("secrets in streams of end users", shown(Way::Stream)),
        ("secrets in long polls of end users", shown(Way::LongPoll)),
        ("secrets in watches of end users", shown(Way::Watch)),
        ("uses of lost tags", history.replicated.tags.lost),
        ("uses of tags that outlasted a loss", history.replicated.tags.survived),
        ("entities migrated", history.deployments.tallies.values().map(|tally| tally.migration_events).sum()),
    ];
    counts.extend([
        ("slow notes", history.agenda.arrivals.iter().filter(|arrival| arrival.note.is_slow).count()),
        (
            "notes that were sent back",
            history.agenda.arrivals.iter().filter(|arrival| arrival.note.returns > 0).count(),
        ),
        ("commands over sockets", history.sockets.applied.len()),
        ("commands that a socket held", history.sockets.held),
        ("sockets opened", history.sockets.opened),
        ("sockets cut with unanswered commands", history.sockets.cut),
        ("states sent over sockets", history.sockets.updates),
    ]);
    counts.extend(of_calls(&history.calls));
    counts.extend(of_families(&history.families));
    counts.extend(of_wards(&history.wards));
    let mut episodes: Vec<&str> = history.families.episodes.iter().flatten().copied().collect();
    episodes.sort_unstable();
    counts.extend(episodes.chunk_by(|one, other| one == other).map(|alike| (alike[0], alike.len())));
    counts.retain(|(_, count)| *count > 0);
    counts
}

/// True if a shard has gone to another node after its owner had stopped, or a link was cut, while the clients ran.
fn has_failover(history: &History) -> bool {
    let (observed, mut last) = (&history.observed, BTreeMap::new());
    observed.ownerships.iter().any(|next| {
        let Some(former) = last.insert(next.shard, next).filter(|former| former.node != next.node) else {
            return false;
        };
        let mut absences = observed.changes.absences.iter().filter(|away| away.host.starts_with("node"));
        u128::from(former.until) > history.begun.as_nanos()
            && absences.any(|away| away.from <= next.from && former.until <= away.until)
    })
}

fn of_calls(Calls { attempts, lives, .. }: &Calls) -> [(&'static str, usize); 8] {
    let results = || lives.iter().flat_map(|life| &life.state.results).map(|(_, result)| result);
    let committed = lives.iter().map(|life| life.state.charges.len()).sum::<usize>();
    let mut senders = BTreeMap::<_, BTreeSet<_>>::new();
    for attempt in attempts {
        senders.entry(attempt.charge).or_default().insert(&attempt.sender);
    }
    [
        ("calls committed", committed),
        ("calls with a response", results().filter(|it| matches!(it, CallResult::Response { .. })).count()),
        ("calls that ended unsent", results().filter(|it| matches!(it, CallResult::Unsent)).count()),
        ("calls that ended unknown", results().filter(|it| matches!(it, CallResult::Unknown { .. })).count()),
        ("calls pending when their payer was removed", committed.saturating_sub(results().count())),
        ("calls sent by several nodes", senders.values().filter(|hosts| hosts.len() > 1).count()),
        ("attempts of calls", attempts.len()),
        ("attempts checked against their deadline", attempts.iter().filter(|it| it.sender_time.is_some()).count()),
    ]
}

fn of_families(seen: &Families) -> [(&'static str, usize); 9] {
    let with = |outcome| seen.commands.iter().filter(move |command| command.outcome == outcome);
    let is_lost = |key: &String, number| seen.logs.get(key).is_some_and(|log| log.iter().all(|it| it.number != number));
    [
        ("commands of families accepted", with(Outcome::Accepted).count()),
        (
            "commands that changed several entities",
            with(Outcome::Accepted).filter(|it| !it.job.runs.is_empty()).count(),
        ),
        ("commands of families rejected", with(Outcome::Rejected).count()),
        ("commands of removed members refused", with(Outcome::Refused).count()),
        (
            "commands of families lost whole",
            with(Outcome::Accepted).filter(|it| is_lost(&it.key, it.job.number)).count(),
        ),
        ("writes shown to a member", seen.sightings.len()),
        ("desks shown in frames", seen.sightings.iter().filter(|it| it.way == families::Way::Frame).count()),
        ("families erased", seen.closings.len()),
        ("events of families in the feed", seen.partitions.iter().map(|partition| partition.items.len()).sum()),
    ]
}

fn of_wards(seen: &Wards) -> [(&'static str, usize); 8] {
    let works = || seen.logs.values().flatten().map(|(_, work)| work);
    let answers = |is_wanted: fn(&str) -> bool| works().flat_map(|it| &it.answers).filter(|it| is_wanted(it)).count();
    let rejected = seen.commands.iter().filter(|command| command.rejection.is_some()).count();
    [
        ("commands of wards accepted", seen.commands.len() - rejected),
        ("commands of wards rejected", rejected),
        ("committed queries with rows", answers(|answer| answer.contains('@'))),
        ("committed queries without rows", answers(str::is_empty)),
        ("tried commands that were rejected", answers(|answer| [GONE, "taken", "unfit", "refused"].contains(&answer))),
        ("patients and visits deleted", works().filter(|work| work.change == Change::Delete).count()),
        ("migrations of visits", seen.migrations),
        ("changes of a named index", seen.rebuilds),
    ]
}
