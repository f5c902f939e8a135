//! The sink that posts each record to one address, at least once. Records with the same key go one at a time, and different keys in
//! parallel. A record that fails is handed back to the runner, which retries it while other keys go on.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::net::outgoing::{self, Proxies};
use berth_shared::process::config::HumanDuration;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::answer::{About, Answer};
use super::endpoint::{self, Attempt, Endpoint};
use super::rotating::Rotating;
use super::signature::Keys;
use crate::driver::{
    Batch, BoxFuture, Context, Delivery, Error, Invalid, Opened, Record, Reply, SecretRef, Setback, Sink, Tls, Unfit,
    Writer,
};

const CONCURRENCY_DEFAULT: usize = 16;
const CONCURRENCY_MAX: usize = 256;
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// A failed attempt keeps its place for this long, which spares a receiver that is down from the attempts of many keys.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// The address is a secret, because many services put a token into it.
    webhook: SecretRef,
    secret: SecretRef,
    authorization: Option<SecretRef>,
    #[serde(default)]
    tls: Tls,
    /// Requests in flight, per process.
    concurrency: Option<usize>,
    timeout: Option<HumanDuration>,
    /// A record that has failed for this long becomes a dead letter.
    give_up_after: Option<HumanDuration>,
    #[serde(default)]
    accept: Vec<u16>,
    answer: Option<String>,
}

#[derive(Clone)]
struct WebhookSink(Arc<Shared>);

struct Shared {
    flow: String,
    endpoint: Endpoint,
    answer: Option<Answer>,
    give_up_after: Option<Duration>,
    concurrency: usize,
    in_flight: Semaphore,
    /// Retries get half of the places, so that those which hang leave room for other records.
    retries: Semaphore,
}

pub(crate) async fn sink(settings: Settings, context: &Context) -> Result<Box<dyn Sink>, Invalid> {
    let concurrency = settings.concurrency.unwrap_or(CONCURRENCY_DEFAULT);
    if !(1..=CONCURRENCY_MAX).contains(&concurrency) {
        return Err(Invalid::new("concurrency", format!("must be between 1 and {CONCURRENCY_MAX}")));
    }
    let timeout = settings.timeout.map_or(TIMEOUT_DEFAULT, |timeout| timeout.0);
    if !(1..=600).contains(&timeout.as_secs()) {
        return Err(Invalid::new("timeout", "must be between 1s and 10min"));
    }
    if !settings.accept.iter().all(|status| (400..500).contains(status)) {
        return Err(Invalid::new("accept", "takes statuses from 400 to 499; 2xx is always accepted"));
    }
    let give_up_after = settings.give_up_after.map(|limit| limit.0);
    if give_up_after.is_some_and(|limit| limit.as_secs() == 0) {
        return Err(Invalid::new("give_up_after", "must be at least 1s; leave it out to retry for ever"));
    }
    if give_up_after.is_some() && !context.has_dead_letters {
        return Err(Invalid::new("give_up_after", "needs `dead_letters` in its flow, which take the records"));
    }
    let answer = settings.answer.as_deref().map(|code| Answer::new(code, &context.client));
    let answer = answer.transpose().map_err(|cause| Invalid::new("answer", cause))?;
    let proxies = Proxies::of(&context.environment).map_err(|error| Invalid::new("webhook", error))?;
    let authorization = |place| Rotating::new("authorization", place, endpoint::parse_authorization, context);
    let endpoint = Endpoint {
        client: outgoing::Client::new(settings.tls.trust(context).await?, proxies, &context.seams),
        url: Rotating::new("webhook", settings.webhook, endpoint::parse_url, context)?,
        keys: Rotating::new("secret", settings.secret, Keys::parse, context)?,
        authorization: settings.authorization.map(authorization).transpose()?,
        timeout,
        accept: settings.accept,
    };
    if settings.tls != Tls::default() && endpoint.url.get()?.scheme_str() != Some("https") {
        return Err(Invalid::new("tls", "has no effect, because the address does not begin with https://"));
    }
    let (flow, in_flight) = (context.flow.clone(), Semaphore::new(concurrency));
    let retries = Semaphore::new(concurrency.div_ceil(2));
    Ok(Box::new(WebhookSink(Arc::new(Shared {
        flow,
        endpoint,
        answer,
        give_up_after,
        concurrency,
        in_flight,
        retries,
    }))))
}

impl Sink for WebhookSink {
    fn stores_positions(&self) -> bool {
        false
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        match &self.0.answer {
            Some(answer) => Box::pin(answer.check()),
            None => Box::pin(async { Ok(()) }),
        }
    }

    fn open<'a>(&'a self, _partition: &'a str) -> Reply<'a, Opened> {
        Box::pin(async { Ok(Opened { writer: Box::new(self.clone()), position: None }) })
    }
}

impl Writer for WebhookSink {
    fn write<'a>(&'a mut self, batch: Batch<'a>) -> Reply<'a, ()> {
        let sink = &*self.0;
        let deliver = move |queue: Vec<&'a Record>| async move {
            for (place, record) in queue.iter().enumerate() {
                let mut earlier = batch.delivery.setback();
                while let Some(setback) = sink.attempt(record, earlier, batch.delivery).await? {
                    if batch.delivery.hold(&queue[place..], &setback) {
                        return Ok(());
                    }
                    earlier = Some(setback);
                }
            }
            Ok(())
        };
        Box::pin(stream::iter(queues(batch.records)).map(Ok).try_for_each_concurrent(sink.concurrency, deliver))
    }
}

impl Shared {
    /// Pauses if there was an earlier attempt, and makes one. Returns `None` once the record is delivered or a dead letter.
    async fn attempt(
        &self,
        record: &Record,
        earlier: Option<Setback>,
        delivery: &dyn Delivery,
    ) -> Result<Option<Setback>, Error> {
        let mut retry_place = None;
        if let Some(Setback { failures, cause, retry_after, .. }) = &earlier {
            let cause = format!("{}: {cause}", record.position);
            tokio::join!(delivery.pause(failures - 1, &cause), sleep(*retry_after));
            retry_place = Some(self.retries.acquire().await);
        }
        let (id, place) = (record.id(&self.flow), self.in_flight.acquire().await);
        let resends = earlier.as_ref().map_or(0, |earlier| earlier.failures);
        let refusal = match (self.endpoint.send(&id, record, resends).await, &self.answer) {
            (Attempt::Delivered { status, body }, Some(answer)) => {
                answer.feed_back(About { id: &id, record, delivery }, status, body).await?
            }
            (Attempt::Delivered { .. }, None) => None,
            (Attempt::Refused(cause), _) if earlier.is_some() => {
                Some(format!("an earlier attempt with this id may have been delivered, and then {cause}"))
            }
            (Attempt::Refused(cause), _) => Some(cause),
            (Attempt::Gone, _) => {
                let cause =
                    "the webhook has answered 410 Gone, so its receiver wants no more; correct or remove the flow";
                return Err(Error::Fatal(cause.to_owned()));
            }
            (Attempt::Failed { cause, retry_after }, _) => {
                let (failures, since) = earlier.map_or((0, Instant::now()), |it| (it.failures, it.since));
                let failures = failures.saturating_add(1);
                if self.give_up_after.is_none_or(|limit| since.elapsed() < limit) {
                    sleep(FAILURE_PAUSE).await;
                    return Ok(Some(Setback { failures, since, cause, retry_after }));
                }
                Some(format!(
                    "given up after {failures} attempts, any of which may have been delivered; at last {cause}"
                ))
            }
        };
        drop((retry_place, place));
        if let Some(cause) = refusal {
            delivery.reject(record, &cause).await?;
        }
        Ok(None)
    }
}

/// The records of each key, in the order in which the keys first appear.
fn queues(records: &[Record]) -> Vec<Vec<&Record>> {
    let (mut queues, mut places) = (Vec::<Vec<&Record>>::new(), HashMap::new());
    for record in records {
        let place = *places.entry(&record.key).or_insert(queues.len());
        if place == queues.len() {
            queues.push(Vec::new());
        }
        queues[place].push(record);
    }
    queues
}
