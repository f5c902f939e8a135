//! Reads many entities in batches, and sends the batches of imports. Each item ends as a request of its own could. A read is retried by
//! the same rules.

use std::collections::BTreeMap;
use std::future::{Future, IntoFuture};
use std::marker::PhantomData;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::answer::{self, Outcome, State};
use crate::call::{self, Answer, Call};
use crate::client::Client;
use crate::command::Execute;
use crate::error::Error;
use crate::problem::Code;
use crate::read::Consistency;
use crate::retry::{Failure, Next, Retry};
use crate::time;

/// The most requests that a gateway takes in one batch.
const ITEMS_MAX: usize = 100;

/// A read of the states of many entities, done when it is awaited. The states have the order of the ids, with `None` for an entity
/// that does not exist or is deleted. Any other refusal of one entity fails the call. The states are no common snapshot.
///
/// ```no_run
/// # async fn run(client: berth_client::Client) -> Result<(), berth_client::Error> {
/// let ids = ["alice", "bob"];
/// for (id, cart) in ids.iter().zip(client.get_many("cart", ids).await?) {
///     println!("{id}: {:?}", cart.map(|cart| cart.state));
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "it is read when it is awaited"]
pub struct GetMany<T = State> {
    client: Client,
    /// The read of each entity by itself.
    reads: Vec<Call>,
    consistency: Consistency,
    deadline: Option<Duration>,
    result: PhantomData<fn() -> T>,
}

#[derive(Deserialize)]
struct Responses {
    responses: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    status: u16,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    body: Option<Box<RawValue>>,
    /// True if the other bodies have left no room for this one.
    #[serde(default)]
    omitted: bool,
}

impl<T> GetMany<T> {
    pub(crate) fn new(client: Client, kind: &str, ids: impl IntoIterator<Item: AsRef<str>>) -> Self {
        let reads = ids.into_iter().map(|id| Call::to_entity(Method::GET, kind, id.as_ref(), None)).collect();
        Self { client, reads, consistency: Consistency::default(), deadline: None, result: PhantomData }
    }

    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// How long all reads may take together. Without it, each 100 of them have the client's usual deadline.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }
}

impl<T: From<State> + 'static> IntoFuture for GetMany<T> {
    type Output = Result<Vec<Option<T>>, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, reads, consistency, deadline, .. } = self;
        Box::pin(async move {
            let (began, mut states) = (time::now(), Vec::with_capacity(reads.len()));
            // One batch after the other, so that the session stays whole.
            for reads in reads.chunks(ITEMS_MAX) {
                let left = deadline.map(|deadline| deadline.saturating_sub(time::now().duration_since(began)));
                states.extend(client.read_batch(reads, consistency, left).await?);
            }
            Ok(states.into_iter().map(|state| state.map(T::from)).collect())
        })
    }
}

impl Client {
    /// Makes one attempt at an ordered batch of up to 100 commands, and returns the result of each. It is meant for
    /// `berth-connect`, which retries by rules of its own.
    #[doc(hidden)]
    pub async fn attempt_in_order(&self, commands: Vec<Execute>) -> Result<Vec<Result<Outcome, Error>>, Error> {
        let calls: Vec<Call> = commands.into_iter().map(Execute::into_call).collect::<Result<_, _>>()?;
        let answer = self.call(&Call::of_commands(&calls)).await?;
        let unknown = |error: Error| Error::UnknownOutcome { idempotency_key: String::new(), last: error.to_string() };

        let result_of = |(item, call): (Item, &Call)| {
            let key = call.idempotency_key.as_deref().unwrap_or_default();
            match item.finish().map_err(unknown)? {
                Ok(answer) => answer::outcome(&answer, key).map_err(unknown),
                Err(failure) => {
                    let mut retry = Retry::new(1, 1);
                    retry.judge(&failure, Duration::ZERO, 0);
                    Err(retry.give_up(failure, Some(key)))
                }
            }
        };
        Ok(items(&answer, calls.len()).map_err(unknown)?.into_iter().zip(&calls).map(result_of).collect())
    }

    /// Sends a batch, and then again those of its reads that have no result yet.
    async fn read_batch(
        &self,
        reads: &[Call],
        consistency: Consistency,
        own_deadline: Option<Duration>,
    ) -> Result<Vec<Option<State>>, Error> {
        let deadline = time::now() + own_deadline.unwrap_or(self.shared.deadline);
        let remaining = || deadline.saturating_duration_since(time::now());
        let mut retry = self.retry(own_deadline);
        let (mut states, mut open): (Vec<Option<State>>, Vec<usize>) =
            (0..reads.len()).map(|place| (None, place)).unzip();

        while !open.is_empty() {
            let mut call = Call::of_reads(open.iter().map(|place| &reads[*place]));
            // The first batch has the time and the attempts of any call. Later ones get the time that is left.
            let is_first = open.len() == reads.len() && retry.is_unused();
            (call.consistency, call.deadline) = (consistency, if is_first { own_deadline } else { Some(remaining()) });
            let items = items(&self.call(&call).await?, open.len())?;

            let mut failure = None;
            for (place, item) in std::mem::take(&mut open).into_iter().zip(items) {
                if item.omitted {
                    open.push(place);
                    continue;
                }
                match item.finish()? {
                    Ok(answer) => states[place] = Some(answer::state(&answer)?),
                    Err(Failure::Refused(problem)) if matches!(problem.code, Code::NotFound | Code::Deleted) => {}
                    Err(refusal) if refusal.is_final() => return Err(refusal.into_error()),
                    Err(refusal) => {
                        open.push(place);
                        failure = Some(refusal);
                    }
                }
            }

            let Some(failure) = failure else { continue };
            match retry.judge(&failure, remaining(), self.shared.transport.random()) {
                // The gateway itself has answered, so it stays in use.
                Next::After(pause) => time::sleep(pause).await,
                Next::GiveUp => return Err(failure.into_error()),
            }
        }
        Ok(states)
    }
}

impl Item {
    fn finish(self) -> Result<Result<Answer, Failure>, Error> {
        let status = StatusCode::from_u16(self.status).map_err(|error| Error::Unexpected(error.to_string()))?;
        let headers = self.headers.into_iter();
        let headers: HeaderMap = headers
            .filter_map(|(name, value)| Some((name.parse::<HeaderName>().ok()?, value.parse::<HeaderValue>().ok()?)))
            .collect();
        let body = self.body.map_or_default(|json| Bytes::copy_from_slice(json.get().as_bytes()));
        Ok(call::finish(status, headers, body))
    }
}

fn items(answer: &Answer, count: usize) -> Result<Vec<Item>, Error> {
    let Responses { responses } = answer::json(answer)?;
    // If all were omitted, asking again would never end.
    if responses.len() != count || responses.iter().all(|item| item.omitted) {
        return Err(Error::Unexpected(format!("it does not answer the {count} requests of the batch")));
    }
    Ok(responses)
}
