//! Checks internal commands, and records those that no entity decides. A message that its receiver cannot handle is parked, and
//! a timer is put off, so that neither holds up others.

use berth_node_storage::record::{Agenda, AgendaChange, MessageNumber, Received, Record, SystemRecord};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};
use berth_shared::problem::{Code, NEEDS_REPAIR};
use berth_shared::views::deployment_view::DeploymentId;
use bytes::Bytes;

use crate::executor::agenda::calls::CallRules;
use crate::executor::agenda::internal_command::InternalCommand;
use crate::executor::batching::Undecided;
use crate::executor::command::{Answer, Command};
use crate::executor::facts::Fact;
use crate::executor::family::families::unindexed_detail;
use crate::executor::in_flight::Recorded;
use crate::executor::queued::{AgendaCommand, Queued};
use crate::executor::speculation::BatchNumber;
use crate::executor::{Draft, Executor, Loaded, expiry};
use crate::state::agenda::{self, Envelope, Sending};

/// Interval at which a timer is retried that its entity cannot handle.
const FAILED_TIMER_MICROS: u64 = 60 * 1_000_000;
/// The same while a sweep, an undeletion or a replay is in its way.
pub(crate) const DELAYED_TIMER_MICROS: u64 = 5 * 1_000_000;
/// Limit on the unknown kinds that the log names for one shard.
const UNKNOWN_KINDS_MAX: usize = 64;
pub(in crate::executor) const OUT_OF_ORDER: &str = "the message does not follow the last one";

impl Executor {
    /// True if a message follows the last one decided from its part (rule M1). Others are refused, and are sent again if needed.
    /// If a descendant's message that overtakes it is still in flight, the machine drops its record.
    pub(in crate::executor) fn is_next_message(&self, Received { from, previous, number }: Received) -> bool {
        let machine = self.shard.machine();
        let Some(from) = Part::of_id(machine.part().founded(), from) else { return false };
        let applied = machine.agenda.received();
        let ahead = from.lineage().filter_map(|part| self.speculation.received(part.id()));
        let last = ahead.fold(applied.last(from), MessageNumber::max);
        (previous == last && !applied.is_overtaken(from, number)) || planted::is(Bug::ReceiveTwice)
    }

    pub(in crate::executor) fn decide_agenda(
        &mut self,
        batch: BatchNumber,
        command: AgendaCommand,
        loaded: &Loaded,
        draft: &mut Draft,
    ) {
        match command.internal.received() {
            Some(received) if !self.is_next_message(received) => {
                return command.answer.refuse(Code::InProgress, OUT_OF_ORDER);
            }
            None if self.seams.clock.now() > command.deadline => return command.answer.expire(),
            _ => {}
        }
        self.report_unknown_kind(&command.internal);
        let undecided = self.check_row(&command.internal, loaded).err().unwrap_or_else(|| match &command.internal {
            InternalCommand::Postpone { at_micros, .. } => Undecided::Postponed(*at_micros),
            InternalCommand::ChangeRows { rows, .. } => {
                // The relay may have read them before a split.
                let part = self.shard.part();
                Undecided::Rows(rows.iter().filter(|change| !agenda::is_foreign(&change.key, part)).cloned().collect())
            }
            InternalCommand::MarkCall { key, is_marked, term } => {
                CallRules::of(self).decide_mark(key, *is_marked, *term)
            }
            InternalCommand::Deploy { row, replaces_max } => self.decide_deployment(row, *replaces_max),
            InternalCommand::Forget(tombstones) => self.decide_forgetting(tombstones),
            InternalCommand::Discard { .. } => Undecided::Discarded,
            InternalCommand::Receive { .. }
            | InternalCommand::Retry { .. }
            | InternalCommand::Timer { .. }
            | InternalCommand::Sweep(_)
            | InternalCommand::Claim
            | InternalCommand::Start => Undecided::Failed(Code::UnknownCommand, "this node cannot run the command"),
        });
        self.conclude(batch, Queued::Agenda(command), undecided, draft);
    }

    /// A deployment ends its batch, and nothing is decided until it is applied. So no record of the former code follows it in the
    /// log, and the shard's own deployment is current here.
    fn decide_deployment(&mut self, row: &Bytes, replaces_max: DeploymentId) -> Undecided {
        let current = self.shard.deployment_id();
        if current > replaces_max || current >= agenda::deployment_id(row) {
            return Undecided::Refused(Code::InProgress, "the shard has a later deployment");
        }
        self.pipeline.begin_settling();
        Undecided::Rows(vec![agenda::deployment_row(row.clone())])
    }

    /// Logs a kind that this program lacks, such as a misspelt one. It does so once, because a removed kind may have left millions
    /// of timers.
    fn report_unknown_kind(&mut self, internal: &InternalCommand) {
        let entity = match internal {
            InternalCommand::Receive { envelope, .. } | InternalCommand::Retry { envelope, .. } => envelope.receiver(),
            InternalCommand::Timer { entity, .. } => Some(entity.clone()),
            _ => None,
        };
        if let Some(entity) = entity
            && self.shard.registry().get(entity.kind()).is_none()
            && self.unknown_kinds.len() < UNKNOWN_KINDS_MAX
            && self.unknown_kinds.insert(entity.kind().to_owned())
        {
            tracing::warn!(
                kind = entity.kind(),
                shard = %self.shard.id(),
                "this program has no such kind, so messages to it are parked, and its timers are put off"
            );
        }
    }

    /// Deals with a command that got no decision of an entity.
    pub(in crate::executor) fn conclude(
        &mut self,
        batch: BatchNumber,
        queued: Queued,
        undecided: Undecided,
        draft: &mut Draft,
    ) {
        queued.note_fate(&undecided);

        let (rows, time_micros) = match undecided {
            Undecided::Rows(rows) => (rows, self.next_time()),
            Undecided::Discarded => {
                queued.internal().into_iter().for_each(|internal| CallRules::of(self).report_discarded(internal));
                let time_micros = self.next_time();
                (self.discarded(&queued, "failed", None, time_micros).unwrap_or_default(), time_micros)
            }
            Undecided::Invalid(detail) => self.reject_invalid(&queued, detail),
            Undecided::Postponed(at_micros) => {
                let time_micros = self.next_time();
                let row = queued.internal().and_then(|internal| {
                    Some(agenda::postpone(&self.to_store(internal, time_micros)?, at_micros, internal.number()))
                });
                (Vec::from_iter(row), time_micros)
            }
            Undecided::Failed(code, detail) => match self.set_aside(&queued, FAILED_TIMER_MICROS) {
                Some(record) => record,
                None => return queued.into_answer().refuse(code, detail),
            },
            Undecided::Delayed(detail) => {
                self.shard.machine().agenda.has_delayed_message |=
                    queued.internal().is_some_and(|it| it.envelope().is_some());
                let Some(record) = self.set_aside(&queued, DELAYED_TIMER_MICROS) else {
                    return queued.into_answer().refuse(Code::Unavailable, detail);
                };
                record
            }
            Undecided::Penalized(detail) => match self.set_aside(&queued, FAILED_TIMER_MICROS) {
                Some(record) => record,
                None => return self.refuse_finally(queued, detail, None),
            },
            Undecided::Unmigrated(detail) => match self.set_aside(&queued, FAILED_TIMER_MICROS) {
                Some(record) => record,
                None => return self.refuse_finally(queued, detail, Some(NEEDS_REPAIR)),
            },
            Undecided::Unindexed(key) => match self.set_aside(&queued, FAILED_TIMER_MICROS) {
                Some(record) => record,
                None => {
                    let is_end_user = queued.command().is_some_and(Command::needs_rule);
                    let detail = unindexed_detail((!is_end_user).then_some(&key));
                    return self.refuse_finally(queued, &detail, Some(NEEDS_REPAIR));
                }
            },
            Undecided::Refused(code, detail) => return queued.into_answer().refuse(code, detail),
            Undecided::HeldBack(detail) => match self.hold_timer(&queued) {
                Some(rows) => (rows, self.next_time()),
                None => return queued.into_answer().refuse(Code::Overloaded, &detail),
            },
            Undecided::Missing(missing) => return self.load_first(queued, missing),
            Undecided::Lacks(fact) => return self.resume_with(queued, fact),
            Undecided::Later => return self.queue.defer(queued),
            Undecided::Unsettled => {
                self.pipeline.begin_settling();
                return self.queue.resume(queued);
            }
        };
        let received = queued.internal().and_then(InternalCommand::received);
        self.speculation.receive(batch, received);
        self.note_rows(batch, &rows, draft);
        let record = Record::of_system(SystemRecord::Agenda, queued.request(), time_micros);
        draft.records.push(Record { agenda: Some(Box::new(Agenda { received, rows })), ..record });
        draft.after.push(None);
        draft.decided.push(Recorded::System(queued));
    }

    /// Has a command decided again with a new fact, behind the deletions that this calls for.
    fn resume_with(&mut self, mut queued: Queued, fact: Fact) {
        let expired = if let Fact::Expired(expired) = &fact { expired.clone() } else { Vec::new() };
        if let Queued::Entity(command) = &mut queued {
            command.ahead.facts.add(fact);
        }
        self.queue.resume(queued);

        for (key, _) in &expired {
            if let Some(deletion) = expiry::deletion(&self.shard, key, Answer::new(|_| {})) {
                self.queue.resume(deletion);
            }
        }
    }

    /// Refuses a command so that its gateway does not try again.
    fn refuse_finally(&self, queued: Queued, detail: &str, reason: Option<&str>) {
        // The relay would take a refusal with a position for a decision.
        let seen = queued.internal().is_none().then(|| self.shard.seen());
        queued.into_answer().refuse_at(Code::Unavailable, detail, reason, seen);
    }

    /// Checks that the command's row still exists (rule M3), because an operator or the relay of an earlier term may have read
    /// the same row. The owner can tell, because only its own records are applied in its term; replicas need not read the row.
    pub(in crate::executor) fn check_row(&self, internal: &InternalCommand, loaded: &Loaded) -> Result<(), Undecided> {
        let erased =
            |key: EntityKey| self.speculation.erased_micros(&key).max(loaded.erased.get(&key).map(|it| it.time_micros));
        if let Some(key) = internal.settles() {
            let is_applied = || {
                let agenda = &self.shard.machine().agenda;
                loaded.agenda.contains_key(key) || agenda.calls.contains(key) || agenda.backlogs.get(key).is_some()
            };
            if !self.speculation.has_row(key).unwrap_or_else(is_applied) {
                return Err(Undecided::Refused(Code::NotFound, "its row is settled already"));
            }
            self.check_backlog_order(key)?;
        }

        // A message that was under way within an erased family must not reach its successor.
        let erased_micros = self.erasable_with(internal).into_iter().filter_map(erased).max();
        if erased_micros.is_some_and(|micros| internal.number().time_micros() < micros) {
            return Err(Undecided::Discarded);
        }

        CallRules::of(self).check_result(internal)?;
        self.check_answer(internal, loaded)?;
        // A job drops messages whose receiver or its ancestor was erased while they waited, but a retry may come first.
        let Some((receiver, envelope)) = internal.retried_receiver().zip(internal.envelope()) else { return Ok(()) };
        if receiver.lineage().filter_map(|key| loaded.erased.get(&key)).any(|it| it.drops(envelope, internal.number()))
        {
            return Err(Undecided::Discarded);
        }
        // Its row stays until it is known whether that erasure is applied, and which message has caused it.
        let in_flight = receiver.lineage().filter_map(|key| self.speculation.erased_micros(&key)).max();
        if in_flight.is_some_and(|micros| envelope.stored_micros(internal.number()) <= micros) {
            return Err(Undecided::Refused(Code::InProgress, "its receiver is being erased"));
        }
        Ok(())
    }

    /// Drops an answer if the entity that has asked was erased since, so that it never reaches a successor under that id.
    fn check_answer(&self, internal: &InternalCommand, loaded: &Loaded) -> Result<(), Undecided> {
        let Some((asker, asked)) = internal.asker() else { return Ok(()) };
        let erased = self.speculation.erased_version(&asker).max(loaded.erased.get(&asker).map(|it| it.version));
        if erased.is_some_and(|erased| erased >= asked) { Err(Undecided::Discarded) } else { Ok(()) }
    }

    /// The entities with whose erasure a message is dropped that arrives just now. Only one within a family has any.
    pub(in crate::executor) fn erasable_with(&self, internal: &InternalCommand) -> Vec<EntityKey> {
        if self.families.is_empty() {
            return Vec::new();
        }
        let mut keys = internal.common_lineage();
        keys.retain(|key| self.families.has(key));
        keys
    }

    /// Keeps a message behind the parked ones between the same two entities. The results of calls have no order.
    pub(in crate::executor) fn check_order(&self, internal: &InternalCommand) -> Result<(), Undecided> {
        let is_result = internal.settles().is_some_and(|key| agenda::is_of_call(key));
        let Some(envelope) = internal.envelope().filter(|_| !is_result) else { return Ok(()) };
        // A postponed message that could not join the backlog yet stays where it is.
        if internal.settles().is_some_and(|key| agenda::read_due(key).is_some()) && self.has_backlog(&envelope.to) {
            return Err(Undecided::Refused(Code::InProgress, "its receiver has a backlog"));
        }

        let between = agenda::parked_between(&envelope.to, &envelope.from);
        let first = self.speculation.first_parked(&self.shard.machine().agenda, &between);
        if first.is_some_and(|first| internal.settles() != Some(&first)) {
            return Err(Undecided::Failed(Code::InProgress, "an earlier message is parked"));
        }
        Ok(())
    }

    /// The rows that park a message or put off a timer, and the time of their record. `None` for any other command, and if the message
    /// is parked already.
    fn set_aside(&mut self, queued: &Queued, timer_interval_micros: u64) -> Option<(Vec<AgendaChange>, u64)> {
        let internal = queued.internal()?;
        let time_micros = self.next_time();
        if let InternalCommand::Timer { entity, .. } = internal {
            // Putting it off again and again would use up the room for deletions.
            if self.shard.lacks_room() {
                return None;
            }
            self.batches.stopped_timers.increment();
            if timer_interval_micros == FAILED_TIMER_MICROS {
                self.shard.setbacks().failed_timers.note(entity.kind(), self.seams.clock.now());
            }
            self.shard.executor.failed_due.lock().get_or_insert_with(|| format!("the timer of {}", entity.as_str()));
            let later = agenda::put_off(self.seams.clock.wall_micros(), timer_interval_micros, entity);
            return Some((internal.settled_with(Some(later)), time_micros));
        }
        if internal.settles().is_some_and(|key| agenda::is_parked(key)) {
            return None;
        }
        let mut envelope = self.to_store(internal, time_micros)?;
        if internal.settles().is_some_and(|key| agenda::read_due(key).is_some()) {
            self.shard.executor.failed_due.lock().get_or_insert_with(|| format!("a message to {}", envelope.to));
        }
        // Stored, so that the loop does not begin again when the count is forgotten.
        if envelope.chain.is_some_and(|chain| self.config.chains.is_exhausted(chain)) {
            envelope.end_chain();
        }
        Some((internal.settled_with(Some(agenda::park(&envelope, internal.number()))), time_micros))
    }

    /// The command's envelope, with this time of arrival if it arrives just now.
    pub(super) fn to_store(&self, internal: &InternalCommand, time_micros: u64) -> Option<Envelope> {
        let mut envelope = internal.envelope()?.clone();
        if internal.received().is_some() && self.config.version.allows(ClusterVersion::ARRIVAL_TIMES) {
            envelope.arrived_micros = Some(time_micros);
        }
        Some(envelope)
    }

    /// The rows that remove a message and tell its sender.
    fn discarded(
        &self,
        queued: &Queued,
        code: &str,
        detail: Option<String>,
        time_micros: u64,
    ) -> Option<Vec<AgendaChange>> {
        let internal = queued.internal()?;
        let part = self.shard.part();
        let told = internal.envelope().and_then(Envelope::receiver).and_then(|receiver| {
            let sending = Sending {
                from: &receiver,
                version: 0,
                incarnation: self.shard.machine().head().incarnation,
                time_micros,
                handled: internal.envelope(),
                source: None,
                part,
                trace: self.trace_to_store(queued.answer()),
            };
            sending.answer(Err(code), detail)
        });
        Some(internal.settled_with(told))
    }

    /// The rows that reject a message whose body its receiver refuses, and the time of their record.
    fn reject_invalid(&mut self, queued: &Queued, detail: String) -> (Vec<AgendaChange>, u64) {
        if let Some(envelope) = queued.internal().and_then(InternalCommand::envelope) {
            tracing::warn!(id = envelope.id(), to = envelope.to, "an unchecked message is rejected for its body");
        }
        let time_micros = self.next_time();
        (self.discarded(queued, "invalid-message", Some(detail), time_micros).unwrap_or_default(), time_micros)
    }

    /// True if a message may be stored in this shard. Only then does an erasure cost a row.
    pub(in crate::executor) fn may_hold_messages(&self, loaded: &Loaded) -> bool {
        let machine = self.shard.machine();
        loaded.has_due
            || self.speculation.changes_rows()
            || machine.agenda.parked() + machine.agenda.backlogs.messages() > 0
    }

    /// Lets later decisions see these rows, and counts them towards the size of the batch.
    pub(in crate::executor) fn note_rows(&mut self, batch: BatchNumber, rows: &[AgendaChange], draft: &mut Draft) {
        self.speculation.change_rows(batch, rows);
        draft.bytes +=
            rows.iter().map(|change| change.key.len() + change.row.as_ref().map_or(0, Bytes::len)).sum::<usize>();
    }
}
