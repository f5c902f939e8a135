//! The executor's part in an entity's lifecycle: its start, the reactions to its changes, its unique values, and the cluster
//! version that self-deletion, tags and claims need.

use berth_node_entity::erased::{self, State};
use berth_node_entity::uniqueness::{Handling, Notice, Transition, WantedSince};
use berth_node_storage::record::{AgendaChange, Outcome, Status};
use berth_shared::ids::Version;
use berth_shared::planted::{self, Bug};

use crate::Shard;
use crate::executor::basis::Basis;
use crate::executor::command::{Action, Command};
use crate::executor::internal_command::InternalCommand;
use crate::executor::verdict::{Verdict, View};
use crate::state::agenda::ClaimMark;

/// The verdict of a command that the entity's kind must not see: the start of an entity that has existed,
/// the claim of stored values, and a notice about a unique value other than a valid answer.
pub(in crate::executor) fn verdict_without_kind(
    shard: &Shard,
    wanted_since: &mut WantedSince,
    view: &View,
    command: &Command,
) -> Result<Option<Verdict>, erased::Error> {
    if command.is_start() && view.version > 0 && !planted::is(Bug::StartAgain) {
        return Ok(Some(Verdict::without_events(view, Outcome::done())));
    }
    if matches!(command.internal.as_deref(), Some(InternalCommand::Claim))
        && let Some(fields) = shard.unique_fields(&shard.registry(), command.key.kind())
    {
        let messages = fields.claims(&command.key, existing(view))?;
        return Ok(Some(Verdict { messages, ..Verdict::without_events(view, Outcome::done()) }));
    }

    let Some(notice) = command.notice() else { return Ok(None) };
    shard.awaited_claims.note(&command.key, notice);
    let Some(fields) = shard.unique_fields(&shard.registry(), command.key.kind()) else {
        // After a rollback, the kind would take this for the grant of an empty value, and lose the one that it holds.
        return Ok(notice.is_unasked().then(|| Verdict::without_events(view, Outcome::done())));
    };

    let entity = (&command.key, existing(view), view.version);
    match fields.handle(notice, entity, wanted_since)? {
        Handling::Run => Ok(None),
        Handling::Instead { messages, .. } if planted::is(Bug::TrustOldGrant) && !messages.is_empty() => Ok(None),
        Handling::Instead { reply, messages } => {
            let outcome = Outcome { reply: reply.to_string().into(), ..Outcome::done() };
            Ok(Some(Verdict { messages, ..Verdict::without_events(view, outcome) }))
        }
    }
}

/// Has the stored values of a kind claimed again, if that was done for other code than decides now. After a
/// rollback, entities may take values without any claim.
pub(in crate::executor) fn claim_mark(shard: &Shard, kind: &str) -> Option<AgendaChange> {
    let claimed = shard.machine().agenda.claim_mark(kind)?.declaration;
    let declared = shard.claimed_declaration(&shard.registry(), kind).unwrap_or(0);
    (claimed != declared).then(|| ClaimMark::first(declared).row(kind))
}

/// Adds the messages that follow from a decision.
pub(in crate::executor) fn add_reactions(
    basis: &Basis,
    view: &View,
    command: &Command,
    verdict: &mut Verdict,
) -> Result<(), erased::Error> {
    let has_reacted = match command.action {
        // In the region that decided the command.
        Action::Merge(_) => !planted::is(Bug::MergeRunsReactions),
        Action::Erase => view.deleted,
        Action::Run(_) | Action::Follow => (view.deleted || view.version == 0) && verdict.erases(),
        _ => false,
    };
    if has_reacted {
        return Ok(());
    }

    // A summary is none of the kind's events.
    if command.kind.script().is_none() && command.revival().is_none() {
        verdict.messages.extend(basis.shard.registry().react(&command.key, &verdict.events)?);
    }
    follow_change(basis, view, command, verdict)
}

/// Adds the messages that follow from the states before and after a decision: reactions, claims and releases.
fn follow_change(basis: &Basis, view: &View, command: &Command, verdict: &mut Verdict) -> Result<(), erased::Error> {
    if verdict.events.is_empty() {
        return Ok(());
    }

    let registry = basis.shard.registry();
    let version = basis.version_before(view, &command.key, verdict) + verdict.events.len() as Version;
    let after = (!verdict.deleted).then_some(&verdict.state);
    let transition = Transition { key: &command.key, before: existing(view), after, version };
    verdict.messages.extend(registry.react_to_change(transition)?);
    if let Some(revival) = command.revival() {
        verdict.messages.retain(|message| !revival.covers(message));
    }

    let is_skipped = planted::is(Bug::ErasureKeepsClaims) && matches!(command.action, Action::Erase);
    if let Some(fields) = basis.shard.unique_fields(&registry, command.key.kind()).filter(|_| !is_skipped) {
        // A migration may move values into a unique field. A job claims them afterwards.
        let is_migration = matches!(command.action, Action::Migrate(_));
        let is_granted = |value| is_migration || command.notice().is_some_and(|notice| notice.grants(value));
        let (messages, wanted) = fields.messages(transition, is_granted)?;
        verdict.messages.extend(messages);
        verdict.wanted = wanted;
    }
    Ok(())
}

/// Logs a start that has not created its entity, because no client sees that.
pub(in crate::executor) fn report_start(view: &View, command: &Command, verdict: &Verdict) {
    if command.is_start() && view.version == 0 && verdict.events.is_empty() {
        let cause = match verdict.outcome.status {
            Status::Accepted => "it wrote no event".into(),
            // Only the code, because the text may quote data.
            Status::Rejected => String::from_utf8_lossy(&verdict.outcome.reason),
            _ => String::from_utf8_lossy(&verdict.outcome.reply),
        };
        let (entity, cause) = (command.key.as_str(), &*cause);
        tracing::warn!(
            entity,
            cause,
            "a command of START has not created its entity; the shard's next owner runs it again"
        );
    }
}

/// The state of an entity that exists and can be read.
fn existing(view: &View) -> Option<&State> {
    view.exists().then_some(&view.state)
}

impl Command {
    fn is_start(&self) -> bool {
        matches!(self.internal.as_deref(), Some(InternalCommand::Start))
    }

    fn notice(&self) -> Option<Notice> {
        self.envelope()?.notice()
    }
}
