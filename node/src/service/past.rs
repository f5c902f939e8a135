//! Reads of earlier states for gateways. A state at a given time is final only once the shard's replicated time has passed it;
//! if nothing was written since, the owner advances that time first.

use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Consistency, Moment, Response};
use berth_shared::protocol::peer::{self, Reply};
use berth_shared::seam::BootInstant;
use bytes::Bytes;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::oneshot;
use tracing::Instrument;

use super::answering::Answering;
use super::{Address, Service, refusal, refuse, send};
use crate::record::{Fingerprint, Scope};
use crate::shard::executor::command::{Action, Answer, Command};
use crate::shard::reads::end_user::EndUser;
use crate::shard::reads::reader;
use crate::shard::table::Replica;

/// A read of an earlier state: its moment, consistency and deadline.
#[derive(Clone, Copy, Debug)]
pub(super) struct PastRead {
    pub(super) moment: Moment,
    pub(super) consistency: Consistency,
    pub(super) deadline: BootInstant,
}

/// Receives whether the shard's time has passed the requested one. Closed without a value if that is unknown.
type Passed = oneshot::Receiver<Result<(), NotPassed>>;

enum NotPassed {
    NotOwner,
    /// The encoded refusal.
    Refused(Bytes),
}

impl Service {
    pub(super) fn past(&self, entity: Address<'_>, wanted: PastRead, user: Option<EndUser>, reply: Reply) {
        let Some((key, hosted)) = self.locate(entity) else { return self.refuse_unlocated(entity, reply) };
        if self.registry().get(entity.kind).is_none() {
            return refuse(reply, Code::UnknownKind, "there is no such kind");
        }
        self.metrics.reads.increment();
        let passed = match wanted.moment {
            Moment::Time(time_micros) if hosted.shard.time_micros() < time_micros => {
                match self.pass_time(&hosted, &key, time_micros, wanted.deadline) {
                    Ok(passed) => Some(passed),
                    Err(response) => return send(reply, &response),
                }
            }
            _ => None,
        };
        let answering = Answering::new(&hosted, &key, &self.owners);
        let read = move |reply: Reply| async move {
            if let Some(passed) = passed {
                match passed.await {
                    Ok(Ok(())) => {}
                    Ok(Err(NotPassed::Refused(refusal))) => return reply.send(refusal),
                    Ok(Err(NotPassed::NotOwner)) => return answering.current(reply, Err(reader::Error::NotOwner)),
                    Err(_) => return answering.current(reply, Err(reader::Error::Unconfirmed)),
                }
            }
            let PastRead { moment, consistency, deadline } = wanted;
            let answer = match user {
                None => answering.reader.past(&key, moment, consistency, deadline).await,
                Some(user) => Box::pin(user.past(&answering.reader, &key, (moment, consistency), deadline)).await,
            };
            answering.current(reply, answer);
        };
        self.spawn_for(reply, |reply| read(reply).in_current_span());
    }

    /// Asks the executor, by a command of this node's own, to advance the shard's time past `time_micros`.
    fn pass_time(
        &self,
        hosted: &Replica,
        key: &EntityKey,
        time_micros: u64,
        deadline: BootInstant,
    ) -> Result<Passed, Box<Response<'static>>> {
        let kind = self.registry().get(key.kind()).ok_or(Response::WrongOwner { owner: None })?.clone();
        if self.journal.is_full() {
            return Err(refusal(Code::Overloaded, "the node's journal is full").into());
        }

        let (answer, passed) = Answer::awaited(|response| match response {
            Response::Executed(_) => Ok(()),
            Response::WrongOwner { .. } => Err(NotPassed::NotOwner),
            // A refusal of this command refuses the read. Texts and numbers always encode.
            refused => Err(NotPassed::Refused(peer::encode(&refused).unwrap_or_default())),
        });
        let (id, action) = (self.seams.random.next_u128(), Action::PassTime(time_micros));
        let mut command = Command::without_client(key.clone(), kind, action, id, deadline, answer);
        // Longer than any key from outside, so that none equals it.
        command.request.scope = Scope::new("", key, &format!("{id:0>300x}"));
        command.request.fingerprint = Fingerprint::new("", &time_micros.to_le_bytes(), b"");

        match hosted.mailbox.try_send(command) {
            Ok(()) => Ok(passed),
            Err(TrySendError::Full(_)) => {
                Err(refusal(Code::Overloaded, "too many commands wait for the entity's shard").into())
            }
            Err(TrySendError::Closed(_)) => Err(Response::WrongOwner { owner: None }.into()),
        }
    }
}
