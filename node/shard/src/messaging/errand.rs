//! Turns rows of an agenda into commands: for messages that arrive, and for what is due or was set aside.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::RequestId;
use berth_shared::key::EntityKey;
use berth_shared::message::{Precondition, Response};
use berth_shared::planted::{self, Bug};
use berth_shared::seam::Seams;
use berth_shared::telemetry::{Role, Traceparent, Tracing};
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::executor::Mailbox;
use crate::executor::command::{Action, Answer, Command, Errand};
use crate::messaging::agenda::{self, Envelope};
use berth_node_entity::Registry;
use berth_node_entity::erased::Kind;
use berth_node_storage::record::{AgendaChange, Fingerprint, KeyOrigin, Received, RequestKey, Scope};

/// Time for a decision.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Gives a shard's executor commands from agendas.
#[derive(Clone, Debug)]
pub struct Errands {
    pub registry: Arc<Registry>,
    pub mailbox: Mailbox,
    pub seams: Seams,
    /// If false, no kind runs: messages are parked and timers are put off. Deliveries go on, because only the receiver's shard can
    /// drop a message and know that it had no effect.
    pub runs_kinds: bool,
}

/// Resolves to whether the command was decided and applied.
pub type Done = oneshot::Receiver<bool>;

impl Errands {
    /// A message from another shard.
    pub fn message(&self, received: Received, row: &[u8]) -> Option<Done> {
        let envelope = Envelope::read(row)?;
        let now = self.seams.clock.wall_micros();
        let later = envelope.at_micros.filter(|at| *at > now && !planted::is(Bug::IgnoreMessageTime));
        let aside = || Action::Agenda(vec![agenda::park(&envelope, received.number)]);
        let action = match later {
            Some(at) => Action::Agenda(vec![agenda::postpone(&envelope, at, received.number)]),
            None => self.run(&envelope).unwrap_or_else(aside),
        };
        let after_micros = received.number.time_micros();
        let errand = Errand { envelope: Some(envelope), received: Some(received), settles: None, after_micros };
        self.submit(action, errand)
    }

    /// A message that waited for its time, or was set aside. `None` if it still cannot be handled.
    pub fn again(&self, key: &Bytes, row: &Bytes) -> Option<Done> {
        let envelope = Envelope::read(row)?;
        let number = agenda::number_of(key)?;
        let parked = agenda::park(&envelope, number);
        let settled = AgendaChange { key: key.clone(), row: None };
        let action = match self.run(&envelope) {
            Some(run) => run,
            None if parked.key == *key => return None,
            None => Action::Agenda(vec![settled, parked]),
        };
        self.submit(action, Errand { envelope: Some(envelope), settles: Some(key.clone()), ..Errand::default() })
    }

    /// Gives up a parked or postponed message.
    pub fn discard(&self, key: &Bytes, row: &Bytes) -> Option<Done> {
        let errand = Errand { envelope: Some(Envelope::read(row)?), settles: Some(key.clone()), ..Errand::default() };
        self.submit(Action::Discard, errand)
    }

    /// A timer.
    pub fn wake(&self, key: &Bytes) -> Option<Done> {
        let entity = agenda::entity_of(key)?;
        let errand = Errand { settles: Some(key.clone()), ..Errand::default() };
        match self.registry.get(entity.kind()).filter(|_| self.runs_kinds).cloned() {
            Some(kind) => self.put(entity, kind, Action::Wake, errand),
            // A node of another release may know the kind.
            None => {
                let later = agenda::put_off(self.seams.clock.wall_micros(), agenda::FAILED_CALL_MICROS, &entity);
                let settled = AgendaChange { key: key.clone(), row: None };
                self.submit(Action::Agenda(vec![settled, later]), errand)
            }
        }
    }

    /// Changes the agenda only, at a time after this one.
    pub fn change(&self, rows: Vec<AgendaChange>, after_micros: u64) -> Option<Done> {
        self.submit(Action::Agenda(rows), Errand { after_micros, ..Errand::default() })
    }

    /// The command of a message; `None` if this program does not know it.
    fn run(&self, envelope: &Envelope) -> Option<Action> {
        let kind = self.registry.get(envelope.receiver()?.kind()).filter(|_| self.runs_kinds)?;
        let decoded = kind.decode(&envelope.command, envelope.body.get().as_bytes());
        let explained = decoded.inspect_err(|error| {
            tracing::warn!(message = envelope.id(), to = envelope.to, %error, "a message cannot be read, and is set aside");
        });
        explained.ok().map(Action::Run)
    }

    fn submit(&self, action: Action, errand: Errand) -> Option<Done> {
        let receiver = errand.envelope.as_ref().and_then(Envelope::receiver);
        let kind =
            receiver.as_ref().and_then(|key| self.registry.get(key.kind())).or_else(|| self.registry.iter().next())?;
        let key = receiver.or_else(|| EntityKey::new("berth", "agenda").ok())?;
        self.put(key, kind.clone(), action, errand)
    }

    fn put(&self, key: EntityKey, kind: Arc<dyn Kind>, action: Action, errand: Errand) -> Option<Done> {
        let (sender, done) = oneshot::channel();
        let request_id = self.seams.random.next_u128();
        let if_exists = errand.envelope.as_ref().is_some_and(|envelope| envelope.if_exists);
        let principal = errand.envelope.as_ref().map(|envelope| format!("entity:{}", envelope.from));
        let parent = errand.envelope.as_ref().and_then(|envelope| Traceparent::parse(envelope.traceparent.as_ref()?));
        let span = parent.map(|parent| Tracing::part("message", Role::Internal, parent, &*self.seams.random));
        let trace = span.as_ref().map(|span| span.traceparent);
        let command = Command {
            key,
            kind,
            action,
            precondition: if if_exists { Precondition::Exists } else { Precondition::None },
            principal: principal.unwrap_or_default(),
            request: RequestKey {
                scope: Scope(request_id.to_le_bytes()),
                fingerprint: Fingerprint([0; 16]),
                origin: KeyOrigin::Internal,
            },
            other_scope: None,
            request_id: RequestId(request_id),
            attempt: 1,
            wants_state: false,
            deadline: self.seams.clock.now() + TIMEOUT,
            // A refusal by the entity is an outcome, which is recorded; one by the node is not.
            answer: Answer::new(move |response| {
                let is_decided = match &response {
                    Response::Executed(_) => true,
                    Response::Refused(refusal) => refusal.seen.is_some(),
                    _ => false,
                };
                // The courier may have stopped waiting.
                let _ = sender.send(is_decided);
                drop(span);
            })
            .traced(trace),
            errand: Some(Box::new(errand)),
        };
        self.mailbox.try_send(command).ok().map(|()| done)
    }
}
