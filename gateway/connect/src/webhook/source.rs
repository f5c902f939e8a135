//! The source of incoming webhooks. Every process listens, and its pages are the requests that have arrived at its own port.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::net::http_port;
use berth_shared::net::tls::{Certificates, PortConfig, PortTls};
use berth_shared::process::config::{HumanDuration, Validate};
use berth_shared::seam::Seams;
use berth_shared::seam::network::{self, Listener};
use berth_shared::telemetry::Gauge;
use serde::Deserialize;
use tokio::sync::{Mutex, OnceCell, mpsc};
use tokio::time::Instant;

use super::described::Hmac;
use super::payload::Pointer;
use super::port::{Arrival, Port, Receipt};
use super::rotating::Rotating;
use super::sender::{Layout, Sender};
use super::signature::Scheme;
use super::template::Template;
use crate::driver::{
    BoxFuture, Context, Error, Invalid, PAGE_BYTES, Page, Reader, Reply, SecretRef, Sharing, Source, Unfit,
};

const TOLERANCE_DEFAULT: Duration = Duration::from_secs(300);
const CONNECTIONS_MAX: usize = 1024;
const WAIT_MAX: Duration = Duration::from_secs(20);
/// When flows start again within a process, the port of the previous source closes a moment later.
const PORT_PATIENCE: Duration = Duration::from_secs(1);
const ID_MISSING: &str = "must say what tells two events apart, as in \"{/id}\". If two requests with the same content are always \
                          the same event, set it to \"content\"";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    /// `HOST:PORT` to listen at.
    webhook: String,
    secret: SecretRef,
    signature: Option<Signature>,
    hmac: Option<Box<Hmac>>,
    record: Option<Pointer>,
    id: Option<String>,
    /// How far a request's timestamp may be from our clock.
    tolerance: Option<HumanDuration>,
    #[serde(default)]
    tls: PortConfig,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Signature {
    #[serde(alias = "svix")]
    Standard,
    Stripe,
    GitHub,
    Basic,
}

struct WebhookSource {
    address: String,
    tls: Option<PortTls>,
    idle_timeout: Duration,
    /// Logs warnings before the certificate expires.
    _certificates: Certificates,
    seams: Seams,
    port: Arc<Port>,
    /// Outlives the readers, so that the port stays open during an outage of the sink.
    serving: OnceCell<http_port::Handle>,
    arrivals: Arc<Mutex<mpsc::Receiver<Arrival>>>,
}

struct WebhookReader {
    port: Arc<Port>,
    arrivals: Arc<Mutex<mpsc::Receiver<Arrival>>>,
    has_pulled: bool,
}

pub(crate) async fn source(mut settings: Settings, context: &Context) -> Result<Box<dyn Source>, Invalid> {
    if settings.webhook.contains('/') || network::parts(&settings.webhook).is_err() {
        return Err(Invalid::new("webhook", "must be the HOST:PORT to listen at, such as \"0.0.0.0:8090\""));
    }
    if context.is_preview {
        return Err(Invalid::new("webhook", "has no preview, because it has no records until a sender calls"));
    }
    if !context.has_dead_letters {
        return Err(Invalid::new(
            "webhook",
            "needs `dead_letters` in its flow, or one bad request would stop all others",
        ));
    }
    let sender = settings.take_sender()?;
    let unpaired = |_| Invalid::new("tls", "certificate_file and key_file must be given together");
    settings.tls.validate().map_err(unpaired)?;
    let tls = PortTls::start(&settings.tls, &context.seams).await.map_err(|error| Invalid::new("tls", error))?;
    let keys = Rotating::new("secret", settings.secret, sender.key_parser(), context)?;
    let (port, arrivals) = Port::new(keys, sender, context.incidents.clone());
    let expiry = tls.as_ref().map(|tls| tls.expiry(&context.seams));
    Ok(Box::new(WebhookSource {
        address: settings.webhook,
        tls,
        idle_timeout: context.idle_timeout,
        _certificates: Certificates::watch(&[("webhook", expiry)], &context.seams),
        seams: context.seams.clone(),
        port: Arc::new(port),
        serving: OnceCell::new(),
        arrivals: Arc::new(Mutex::new(arrivals)),
    }))
}

impl Settings {
    fn take_sender(&mut self) -> Result<Sender, Invalid> {
        match (self.hmac.take(), self.signature) {
            (Some(_), Some(_)) => Err(Invalid::new("hmac", "replaces `signature`, so give only one of them")),
            (Some(hmac), None) => {
                hmac.check()?;
                Ok(Sender::Hmac(hmac, self.take_layout()?))
            }
            (None, Some(Signature::Basic)) => self.take_layout().map(Sender::Basic),
            (None, Some(Signature::Standard) | None) => self.built_in(Scheme::Standard),
            (None, Some(Signature::Stripe)) => self.built_in(Scheme::Stripe),
            (None, Some(Signature::GitHub)) => self.built_in(Scheme::GitHub),
        }
    }

    fn take_layout(&mut self) -> Result<Layout, Invalid> {
        if self.tolerance.is_some() {
            return Err(Invalid::new("tolerance", "has no effect, because this source checks no time"));
        }
        let id = match self.id.take() {
            None => return Err(Invalid::new("id", ID_MISSING)),
            Some(id) if id == "content" => None,
            Some(id) => Some(Template::try_from(id).map_err(|cause| Invalid::new("id", cause))?),
        };
        Ok(Layout { record: self.record.take().unwrap_or_default(), id })
    }

    fn built_in(&self, scheme: Scheme) -> Result<Sender, Invalid> {
        if self.id.is_some() || self.record.is_some() {
            let key = if self.id.is_some() { "id" } else { "record" };
            return Err(Invalid::new(key, "is only for a source with `hmac`, or with `signature = \"basic\"`"));
        }
        if scheme == Scheme::GitHub && self.tolerance.is_some() {
            return Err(Invalid::new("tolerance", "has no effect, because GitHub signs no time"));
        }
        let tolerance = self.tolerance.as_ref().map_or(TOLERANCE_DEFAULT, |tolerance| tolerance.0);
        // A recorded request could otherwise be sent again after Berth has forgotten its idempotency key.
        if !(1..=3600).contains(&tolerance.as_secs()) {
            return Err(Invalid::new("tolerance", "must be between 1s and 1h"));
        }
        Ok(Sender::BuiltIn { scheme, tolerance })
    }
}

impl Source for WebhookSource {
    /// Ids are unique only per sender, and do not say where they arrived. So a flow has one such source.
    fn name(&self) -> String {
        "webhook".to_owned()
    }

    fn sharing(&self) -> Sharing {
        Sharing::Everywhere
    }

    fn check(&self) -> BoxFuture<'_, Result<(), Unfit>> {
        Box::pin(async { self.listen().await.map(drop).map_err(|cause| Invalid::new("webhook", cause).into()) })
    }

    fn partitions(&self) -> Reply<'_, Vec<String>> {
        Box::pin(async { Ok(vec!["0".to_owned()]) })
    }

    fn open<'a>(&'a self, _partition: &'a str, _position: Option<&'a str>) -> Reply<'a, Box<dyn Reader>> {
        Box::pin(async {
            self.serving.get_or_try_init(|| self.serve()).await.map_err(Error::Outage)?;
            let reader = WebhookReader { port: self.port.clone(), arrivals: self.arrivals.clone(), has_pulled: false };
            Ok(Box::new(reader) as Box<dyn Reader>)
        })
    }

    fn leave(&self, delay: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(port) = self.serving.get() else { return };
            tracing::info!("asking webhooks' senders to leave, and serving for at least another {} s", delay.as_secs());
            port.leave(delay).await;
            port.drain().await;
        })
    }
}

impl WebhookSource {
    async fn listen(&self) -> Result<Box<dyn Listener>, String> {
        let deadline = Instant::now() + PORT_PATIENCE;
        loop {
            match self.seams.network.listen(&self.address).await {
                Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => {
                    tokio::time::sleep(PORT_PATIENCE / 10).await;
                }
                result => return result.map_err(|error| format!("cannot listen at {}: {error}", self.address)),
            }
        }
    }

    async fn serve(&self) -> Result<http_port::Handle, String> {
        let config = http_port::Config {
            connections_max: CONNECTIONS_MAX,
            header_timeout: Duration::from_secs(30),
            stall_timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(10),
            tls: self.tls.clone(),
        };
        let (settings, port) = (config.with_idle_timeout(self.idle_timeout), self.port.clone());
        let answer = move |request| {
            let port = port.clone();
            async move { port.answer(request).await }
        };
        let serving = http_port::serve(self.listen().await?, settings, &self.seams, Gauge::default(), answer);
        serving.map_err(|error| format!("cannot serve {}: {error}", self.address))
    }
}

impl Reader for WebhookReader {
    fn pull(&mut self, limit: usize) -> Reply<'_, Page> {
        Box::pin(async move {
            let mut arrivals = self.arrivals.lock().await;
            let wait = if std::mem::replace(&mut self.has_pulled, true) { WAIT_MAX } else { Duration::ZERO };
            let mut next = tokio::time::timeout(wait, arrivals.recv()).await.ok().flatten();
            // All requests are refused while the keys cannot be read, which must not look like a quiet time.
            if next.is_none() {
                self.port.check_keys().map_err(|invalid| Error::Outage(invalid.to_string()))?;
            }
            let (mut records, mut receipts, mut bytes) = (Vec::new(), Vec::new(), 0);
            while let Some(arrival) = next {
                if let Some((record, receipt)) = arrival.take() {
                    bytes += record.size();
                    records.push(record);
                    receipts.push(receipt);
                }
                next = if records.len() < limit && bytes < PAGE_BYTES { arrivals.try_recv().ok() } else { None };
            }
            let mut page = Page { records, caught_up: arrivals.is_empty(), ..Page::default() };
            if !receipts.is_empty() {
                page.acknowledge = Some(Box::pin(async move {
                    receipts.into_iter().for_each(Receipt::confirm);
                    Ok(())
                }));
            }
            Ok(page)
        })
    }
}
