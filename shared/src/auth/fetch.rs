//! Fetches JWK sets from a URL: at startup, every few minutes, and when a token names an unknown key. The last case is
//! rate-limited, because anybody can invent key ids. While fetching fails, the old keys stay valid. A token from an unknown
//! signer is rejected for good only after a fetch that started later than the signer was first seen.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::{Request, StatusCode, Uri, header};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::token::{KeySet, TENANT};
use crate::net::outgoing::{self, Client, Server};
use crate::process::cause::in_one_line;
use crate::process::watched::Fault;
use crate::seam::{BootInstant, Seams};

/// Minimum time between two fetches.
const PAUSE_MIN: Duration = Duration::from_secs(30);
/// Time limit for one fetch.
const TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum size of a response.
const BYTES_MAX: usize = 1 << 20;
/// Time that a request waits for a fetch that is due or under way.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// Maximum number of waiting requests; others are told to retry later.
const WAITING_MAX: usize = 256;
/// Maximum number of unknown signers remembered, and the age beyond which they are evicted at that number.
const SIGNERS_MAX: usize = 1024;
const SIGNERS_KEPT: Duration = Duration::from_mins(10);

/// [`Fault::what`] while fetching fails.
const STALE: &str = "the keys that verify tokens cannot be fetched, so the earlier ones stay in use";

/// Address of a key set: `https://host[:port]/path`, or `http://` for loopback, which has no on-path attacker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url(Uri);

/// Source of an issuer's key set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Keys(Url),
    /// OpenID Connect Discovery 1.0: the issuer's own description names the address of the key set.
    Issuer {
        name: String,
        description: Url,
    },
}

/// The keys fetched last. A background task refreshes them until this is dropped.
#[derive(Debug)]
pub(super) struct Fetched {
    keys: Arc<ArcSwapOption<KeySet>>,
    wanted: Arc<Notify>,
    progress: watch::Receiver<Progress>,
    /// Time of the first token from each signer that was unknown then.
    signers: Mutex<HashMap<blake3::Hash, BootInstant>>,
    waiting: Semaphore,
    fault: Arc<Mutex<Option<Fault>>>,
    seams: Seams,
    _fetching: DropGuard,
}

/// Whether a process has the keys of an issuer, from the best state to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeyState {
    /// They were loaded at least once.
    Known,
    /// No fetch has succeeded yet. The provider may be down, or its address may be wrong.
    Unreachable,
    /// The first fetch is under way.
    Fetching,
    /// No fetch has succeeded yet, and the last answer points to a wrong setting.
    Misdirected,
}

/// Progress of the background task.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// Start of the fetch that brought the current keys.
    asked: Option<BootInstant>,
    /// Earliest time of the next fetch.
    next: BootInstant,
    state: KeyState,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("no answer within {} s", TIME_MAX.as_secs())]
    Late,
    #[error(transparent)]
    Unanswered(#[from] outgoing::Error),
    #[error("the response has status {0} instead of 200")]
    Status(StatusCode),
    #[error("the response is a web page instead of JSON")]
    WebPage,
    #[error("{0}")]
    Senseless(String),
    #[error("the discovery document of the issuer {expected} names another issuer, {found}")]
    OtherIssuer { expected: String, found: String },
    #[error("the issuer's key set is at {0}, which is neither https:// nor an address of this machine")]
    Address(String),
}

impl Error {
    /// True if a working server has said that the keys are not at this address. All other failures may be an outage, also a
    /// maintenance page, the temporary redirect to one, and the 403 of a firewall.
    fn is_misdirected(&self) -> bool {
        match self {
            Self::Late | Self::Unanswered(_) | Self::WebPage => false,
            Self::Status(status) => matches!(status.as_u16(), 301 | 308 | 400 | 401 | 404 | 405 | 410),
            Self::Senseless(_) | Self::OtherIssuer { .. } | Self::Address(_) => true,
        }
    }
}

/// The only members of an issuer's description that are used.
#[derive(Deserialize)]
struct Description {
    issuer: String,
    jwks_uri: String,
}

impl Source {
    /// `None` if the issuer is not an address that can be fetched.
    pub(super) fn of_issuer(issuer: &str) -> Option<Self> {
        let address = address_of(issuer);
        let description = Url::parse(&format!("{}/.well-known/openid-configuration", address.trim_end_matches('/')))?;
        Some(Self::Issuer { name: issuer.to_owned(), description })
    }
}

/// The address under which an issuer describes itself. Entra ID describes all its tenants under the name `common`.
pub(super) fn address_of(issuer: &str) -> String {
    issuer.replace(TENANT, "common")
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let server = Server::of(&uri)?;
        let is_local = server.host == "localhost" || server.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        (server.encrypted || is_local).then_some(Self(uri))
    }
}

impl Fetched {
    pub(super) fn start(source: Source, client: Client, refresh: Duration, seams: &Seams) -> Self {
        let (keys, wanted, stop) =
            (Arc::new(ArcSwapOption::empty()), Arc::new(Notify::new()), CancellationToken::new());
        let (told, progress) =
            watch::channel(Progress { asked: None, next: seams.clock.now(), state: KeyState::Fetching });
        let fault = Arc::new(Mutex::new(None));
        let fetching = Fetching {
            source,
            client,
            refresh,
            seams: seams.clone(),
            keys: keys.clone(),
            wanted: wanted.clone(),
            told,
            fault: fault.clone(),
        };
        let stopped = stop.clone();
        seams.spawner.spawn(stopped.run_until_cancelled_owned(fetching.run()));
        Self {
            keys,
            wanted,
            progress,
            signers: Mutex::default(),
            waiting: Semaphore::new(WAITING_MAX),
            fault,
            seams: seams.clone(),
            _fetching: stop.drop_guard(),
        }
    }

    /// `None` until the first successful fetch.
    pub(super) fn keys(&self) -> Option<Arc<KeySet>> {
        self.keys.load_full()
    }

    /// Reason why the keys are not fetched anew, if so.
    pub(super) fn fault(&self) -> Option<Fault> {
        self.fault.lock().clone()
    }

    pub(super) fn state(&self) -> KeyState {
        self.progress.borrow().state
    }

    /// Returns once the keys are newer than the first token of this unknown signer; waits for that up to `WAIT_MAX`. An error
    /// is the time after which to retry.
    pub(super) async fn seek(&self, signer: blake3::Hash) -> Result<(), Duration> {
        let now = self.seams.clock.now();
        let since = self.first_came(signer, now);
        // Keys old enough to be fetched again are fetched again before they cause a refusal.
        let is_settled = move |progress: &Progress| {
            progress.asked.is_some_and(|asked| asked >= since && now.since(asked) < PAUSE_MIN)
        };
        if is_settled(&self.progress.borrow()) {
            return Ok(());
        }
        self.wanted.notify_one();
        let mut progress = self.progress.clone();
        let Ok(_place) = self.waiting.try_acquire() else { return Err(WAIT_MAX) };
        let heard = async {
            let told = progress.wait_for(|progress| is_settled(progress) || progress.next.since(now) > WAIT_MAX).await;
            told.map(|progress| *progress)
        };
        match self.seams.spawner.timeout(WAIT_MAX, heard).await {
            Some(Ok(progress)) if is_settled(&progress) => Ok(()),
            Some(Ok(progress)) => Err(progress.next.since(self.seams.clock.now())),
            Some(Err(_)) | None => Err(WAIT_MAX),
        }
    }

    fn first_came(&self, signer: blake3::Hash, now: BootInstant) -> BootInstant {
        let mut signers = self.signers.lock();
        if let Some(since) = signers.get(&signer) {
            return *since;
        }
        if signers.len() >= SIGNERS_MAX {
            signers.retain(|_, since| now.since(*since) < SIGNERS_KEPT);
        }
        // A signer that does not fit counts as new each time: its callers are told to retry, not refused for good.
        if signers.len() < SIGNERS_MAX {
            signers.insert(signer, now);
        }
        now
    }
}

struct Fetching {
    source: Source,
    client: Client,
    refresh: Duration,
    seams: Seams,
    keys: Arc<ArcSwapOption<KeySet>>,
    wanted: Arc<Notify>,
    told: watch::Sender<Progress>,
    fault: Arc<Mutex<Option<Fault>>>,
}

impl Fetching {
    async fn run(self) {
        let spawner = self.seams.spawner;
        loop {
            let began = self.seams.clock.now();
            let mut asked = self.told.borrow().asked;
            let fetched = spawner.timeout(TIME_MAX, self.fetch()).await.unwrap_or(Err(Error::Late));
            let state = match &fetched {
                Err(error) if asked.is_none() && error.is_misdirected() => KeyState::Misdirected,
                Err(_) if asked.is_none() => KeyState::Unreachable,
                _ => KeyState::Known,
            };
            let pause = match fetched {
                Ok(keys) => {
                    self.keys.store(Some(Arc::new(keys)));
                    *self.fault.lock() = None;
                    asked = Some(began);
                    self.refresh
                }
                Err(error) => {
                    let why = in_one_line(&error);
                    tracing::warn!(source = ?self.source, "cannot fetch the keys that verify tokens: {why}");
                    let since_micros = self.seams.clock.wall_micros();
                    let mut fault = self.fault.lock();
                    let since_micros = fault.as_ref().map_or(since_micros, |known| known.since_micros);
                    *fault = Some(Fault { since_micros, what: STALE, why });
                    PAUSE_MIN
                }
            };
            self.told.send_replace(Progress { asked, next: self.seams.clock.now() + PAUSE_MIN, state });
            spawner.sleep(PAUSE_MIN).await;
            spawner.timeout(pause.saturating_sub(PAUSE_MIN), self.wanted.notified()).await;
        }
    }

    async fn fetch(&self) -> Result<KeySet, Error> {
        let (name, description) = match &self.source {
            Source::Keys(url) => return KeySet::parse(&self.get(url).await?).map_err(Error::Senseless),
            Source::Issuer { name, description } => (name, description),
        };
        let description: Description = serde_json::from_slice(&self.get(description).await?)
            .map_err(|error| Error::Senseless(format!("this is not an OpenID discovery document: {error}")))?;
        if description.issuer != *name {
            return Err(Error::OtherIssuer { expected: name.clone(), found: description.issuer });
        }
        let url = Url::parse(&description.jwks_uri).ok_or(Error::Address(description.jwks_uri))?;
        KeySet::parse(&self.get(&url).await?).map_err(Error::Senseless)
    }

    async fn get(&self, url: &Url) -> Result<Bytes, Error> {
        let request = Request::get(&url.0)
            .header(header::ACCEPT, "application/json, application/jwk-set+json")
            .body(Bytes::new())
            .map_err(|error| Error::Senseless(error.to_string()))?;
        let answer = self.client.send(request, BYTES_MAX).await?;
        if answer.status() != StatusCode::OK {
            return Err(Error::Status(answer.status()));
        }
        let body = answer.into_body();
        if body.trim_ascii_start().starts_with(b"<") { Err(Error::WebPage) } else { Ok(body) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::net::tls::Trust;
    use crate::process::config::Environment;

    #[test]
    fn key_set_urls_must_be_https_or_loopback() {
        let url = |encrypted, host: &str, port, path: &str| {
            let server = Server { encrypted, host: host.to_owned(), port };
            Some((server, path.to_owned()))
        };
        for (text, parsed) in [
            ("https://id.example.com/keys?a=1", url(true, "id.example.com", 443, "/keys?a=1")),
            ("https://[2001:db8::1]:8443", url(true, "2001:db8::1", 8443, "/")),
            ("http://127.0.0.1:81/k", url(false, "127.0.0.1", 81, "/k")),
            ("http://localhost/k", url(false, "localhost", 80, "/k")),
            ("http://id.example.com/keys", None),
            ("https://user@id.example.com/", None),
            ("https://id.example.com:84430/", None),
            ("ftp://id.example.com/", None),
            ("id.example.com/keys", None),
            ("/keys", None),
            ("", None),
        ] {
            let parts = |Url(uri)| (Server::of(&uri).unwrap(), uri.path_and_query().unwrap().to_string());
            assert_eq!(Url::parse(text).map(parts), parsed, "{text}");
        }
    }

    /// Serves the answers in turn, then the last one for ever, and counts the requests.
    fn serve(seams: &Seams, answers: Vec<String>) -> Arc<std::sync::atomic::AtomicUsize> {
        let asked = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let (network, count) = (seams.network.clone(), asked.clone());
        seams.spawner.spawn(async move {
            let mut listener = network.listen("127.0.0.1:81").await.unwrap();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                let turn = count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                let mut request = vec![0; 4096];
                let length = stream.read(&mut request).await.unwrap();
                assert!(request[..length].starts_with(b"GET /keys HTTP/1.1\r\n"));
                let body = &answers[turn.min(answers.len() - 1)];
                let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len());
                stream.write_all((head + body).as_bytes()).await.unwrap();
            }
        });
        asked
    }

    fn key_set(id: &str) -> String {
        format!(r#"{{"keys":[{{"kty":"OKP","crv":"Ed25519","kid":"{id}","x":"{}"}}]}}"#, "A".repeat(43))
    }

    #[tokio::test(start_paused = true)]
    async fn a_maintenance_page_counts_as_an_outage() {
        let seams = Seams::simulated(1);
        serve(&seams, vec!["\n<!doctype html><p>We will be back soon.".to_owned()]);
        let url = Url::parse("http://127.0.0.1:81/keys").unwrap();
        let trust = Trust::system(&Environment::default(), &[], &seams).unwrap();
        let client = Client::new(trust, outgoing::Proxies::default(), &seams);
        let fetched = Fetched::start(Source::Keys(url), client, Duration::from_secs(300), &seams);
        seams.spawner.sleep(Duration::from_secs(1)).await;
        assert_eq!(fetched.state(), KeyState::Unreachable);
        assert!(fetched.fault().unwrap().why.contains("web page"));
    }

    #[tokio::test(start_paused = true)]
    async fn keys_are_fetched_again_in_time_and_when_wanted_but_not_more_often() {
        let seams = Seams::simulated(1);
        let asked = serve(&seams, vec!["nonsense".to_owned(), key_set("a"), key_set("b")]);
        let asked = || asked.load(std::sync::atomic::Ordering::Relaxed);
        let url = Url::parse("http://127.0.0.1:81/keys").unwrap();
        let trust = Trust::system(&Environment::default(), &[], &seams).unwrap();
        let client = Client::new(trust, outgoing::Proxies::default(), &seams);
        let fetched = Fetched::start(Source::Keys(url), client, Duration::from_secs(300), &seams);
        let sleep = async |seconds| seams.spawner.sleep(Duration::from_secs(seconds)).await;
        sleep(1).await;
        assert!(asked() == 1 && fetched.keys().is_none(), "nonsense is no key set");
        assert_eq!(fetched.state(), KeyState::Misdirected);
        sleep(30).await;
        assert!(asked() == 2 && fetched.keys().is_some());
        assert_eq!(fetched.state(), KeyState::Known);
        for signer in 0..100_u8 {
            let signer = blake3::hash(&[signer]);
            let come_again = fetched.seek(signer).await.unwrap_err();
            assert!(come_again > Duration::from_secs(20), "{come_again:?}");
        }
        sleep(20).await;
        assert_eq!(asked(), 2, "not before the pause is over");
        sleep(10).await;
        assert_eq!(asked(), 3, "once");
        assert_eq!(fetched.seek(blake3::hash(&[7])).await, Ok(()), "the keys are newer than this signer");
        sleep(297).await;
        assert_eq!(asked(), 3);
        sleep(5).await;
        assert_eq!(asked(), 4);
        assert!(fetched.seek(blake3::hash(&[100])).await.is_err(), "the keys are older than this signer");
        sleep(31).await;
        assert_eq!((fetched.seek(blake3::hash(&[100])).await, asked()), (Ok(()), 5));
        sleep(31).await;
        assert_eq!((fetched.seek(blake3::hash(&[101])).await, asked()), (Ok(()), 6), "fetched while it waits");
    }
}
