//! The connection to a NATS cluster, and requests to its JetStream API. A connection that has failed is replaced rather than kept
//! reconnecting, so that rotated secrets are read and the cause of a refusal is reported.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::response::Response;
use async_nats::jetstream::{self, ErrorCode};
use async_nats::{Client, ConnectOptions, Event, ServerAddr};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;
use url::Url;

use crate::broker::Addresses;
use crate::driver::{Context, Error, Incidents, Invalid, Secret, SecretRef, Tls};

/// Time limit of a request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for connecting to one server. In NATS the server speaks first, and a proxy that detects protocols waits for the
/// client before it connects to the server. Linkerd's gives up after 10 s, so this must be longer.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// The settings that the sink and the source share.
#[derive(Debug)]
pub(super) struct Access {
    pub(super) nats: Addresses,
    pub(super) tls: Option<Tls>,
    pub(super) auth: Auth,
    pub(super) domain: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Auth {
    user: Option<String>,
    password: Option<SecretRef>,
    token: Option<SecretRef>,
    /// The seed of an NKey.
    nkey: Option<SecretRef>,
    /// The contents of a `.creds` file: a JWT and its seed.
    credentials: Option<SecretRef>,
}

pub(super) struct Server {
    access: Access,
    context: Context,
    current: tokio::sync::Mutex<Option<Arc<Connection>>>,
}

pub(super) struct Connection {
    pub(super) client: Client,
    pub(super) jetstream: jetstream::Context,
    /// What the subjects of the API begin with.
    pub(super) prefix: String,
    /// What the subject of a write to a bucket begins with. Leaf nodes pass on only those that name a domain.
    pub(super) bucket_prefix: String,
    /// Changes whenever the client is disconnected.
    pub(super) disconnections: watch::Sender<()>,
    /// The server reports a missing permission apart from the request, which then times out.
    complaint: Arc<parking_lot::Mutex<Option<String>>>,
}

#[derive(Debug, Deserialize)]
pub(super) struct StreamInfo {
    pub(super) config: StreamConfig,
    pub(super) created: String,
    pub(super) state: StreamState,
    cluster: Option<Cluster>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct StreamConfig {
    pub(super) name: String,
    pub(super) retention: String,
    pub(super) discard: String,
    pub(super) num_replicas: u32,
    pub(super) max_msgs_per_subject: i64,
    pub(super) max_msgs: i64,
    pub(super) max_bytes: i64,
    /// In nanoseconds, like the window.
    pub(super) max_age: i64,
    pub(super) duplicate_window: u64,
}

#[derive(Debug, Deserialize)]
pub(super) struct StreamState {
    pub(super) first_seq: u64,
    pub(super) last_seq: u64,
    #[serde(default)]
    pub(super) messages: u64,
    #[serde(default)]
    pub(super) first_ts: String,
    #[serde(default)]
    pub(super) last_ts: String,
}

#[derive(Debug, Deserialize)]
struct Cluster {
    leader: Option<String>,
}

impl StreamConfig {
    /// Whether the only limit is per subject. Such a stream removes a message only when a newer one replaces it, so it never loses a
    /// subject by itself.
    pub(super) fn only_replaces(&self) -> bool {
        self.max_msgs_per_subject > 0 && self.max_age <= 0 && self.max_msgs <= 0 && self.max_bytes <= 0
    }

    /// Such a stream is meant to give only the latest message of each subject.
    pub(super) fn keeps_only_latest(&self) -> bool {
        self.max_msgs_per_subject == 1
    }
}

impl Server {
    pub(super) async fn new(access: Access, context: &Context) -> Result<Arc<Self>, Invalid> {
        if let Some(domain) = &access.domain {
            check_name("domain", domain)?;
        }
        let server = Self { access, context: context.clone(), current: tokio::sync::Mutex::default() };
        server.options().await?;
        Ok(Arc::new(server))
    }

    pub(super) fn flow(&self) -> &str {
        &self.context.flow
    }

    pub(super) fn incidents(&self) -> &Incidents {
        &self.context.incidents
    }

    pub(super) async fn connection(&self) -> Result<Arc<Connection>, Error> {
        let mut current = self.current.lock().await;
        if let Some(connection) = current.take().filter(|one| one.client.connection_state() == State::Connected) {
            return Ok(Arc::clone(current.insert(connection)));
        }
        let (options, addresses) = self.options().await.map_err(|invalid| Error::Outage(invalid.to_string()))?;
        let complaint = Arc::new(parking_lot::Mutex::new(None));
        let disconnections = watch::Sender::new(());
        let (noted, told) = (Arc::clone(&complaint), disconnections.clone());
        let options = options.max_reconnects(addresses.len()).event_callback(move |event| {
            match event {
                Event::ServerError(error) => *noted.lock() = Some(error.to_string()),
                Event::Disconnected => told.send_replace(()),
                _ => {}
            }
            async {}
        });
        let client = options
            .connect(addresses)
            .await
            .map_err(|error| Error::Outage(format!("cannot connect to NATS: {error}")))?;
        let prefix =
            self.access.domain.as_ref().map_or_else(|| "$JS.API".to_owned(), |domain| format!("$JS.{domain}.API"));
        let mut jetstream = jetstream::with_prefix(client.clone(), &prefix);
        jetstream.set_timeout(TIMEOUT);
        let bucket_prefix = if self.access.domain.is_some() { format!("{prefix}.") } else { String::new() };
        let connection = Connection { client, jetstream, prefix, bucket_prefix, disconnections, complaint };
        Ok(Arc::clone(current.insert(Arc::new(connection))))
    }

    async fn options(&self) -> Result<(ConnectOptions, Vec<ServerAddr>), Invalid> {
        // Pings find a silent server within half a minute.
        let mut options = ConnectOptions::new()
            .name(format!("berth-connect {}", self.flow()))
            .ping_interval(Duration::from_secs(10))
            .connection_timeout(CONNECTION_TIMEOUT);
        let mut addresses = Vec::new();
        let mut needs_tls = self.access.tls.is_some();
        for text in self.access.nats.read("nats", &self.context)? {
            let wrong = || Invalid::new("nats", "an address looks like nats://HOST:4222 or tls://HOST:4222");
            let text = if text.contains("://") { text } else { format!("nats://{text}") };
            let mut url = Url::parse(&text).map_err(|_| wrong())?;
            if !matches!(url.scheme(), "nats" | "tls") || !matches!(url.path(), "" | "/") || url.query().is_some() {
                return Err(wrong());
            }
            needs_tls |= url.scheme() == "tls";
            let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
            let secret = |text: &str| Secret::new(decoded(text)).expose().to_owned();
            options = match (url.username(), url.password()) {
                ("", None) => options,
                (token, None) => options.token(secret(token)),
                (user, Some(password)) => options.user_and_password(decoded(user), secret(password)),
            };
            url.set_password(None).and_then(|()| url.set_username("")).map_err(|()| wrong())?;
            addresses.push(ServerAddr::from_url(url).map_err(|_| wrong())?);
        }
        let tls = self.access.tls.clone().unwrap_or_default().client_config(&self.context).await?;
        let options = self.access.auth.apply(options, &self.context)?;
        let options = if needs_tls { options.require_tls(true) } else { options.tls_optional() };
        Ok((options.tls_client_config(tls), addresses))
    }
}

impl Auth {
    fn apply(&self, options: ConnectOptions, context: &Context) -> Result<ConnectOptions, Invalid> {
        let read =
            |key, secret: &SecretRef| secret.read(key, &context.environment).map(|secret| secret.expose().to_owned());
        match (&self.user, &self.password, &self.token, &self.nkey, &self.credentials) {
            (None, None, None, None, None) => Ok(options),
            (Some(user), Some(password), None, None, None) => {
                Ok(options.user_and_password(user.clone(), read("auth.password", password)?))
            }
            (None, None, Some(token), None, None) => Ok(options.token(read("auth.token", token)?)),
            (None, None, None, Some(seed), None) => Ok(options.nkey(read("auth.nkey", seed)?)),
            (None, None, None, None, Some(credentials)) => options
                .credentials(&format!("{}\n", read("auth.credentials", credentials)?))
                .map_err(|_| Invalid::new("auth.credentials", "this is not a .creds file with a user's JWT and seed")),
            _ => Err(Invalid::new("auth", "give exactly one of: user with password, token, nkey, credentials")),
        }
    }
}

impl Connection {
    /// Sends a request to the JetStream API. The inner error is the server's answer.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        api: &str,
        body: &Value,
    ) -> Result<Result<T, jetstream::Error>, Error> {
        match self.jetstream.request(api.to_owned(), body).await {
            Ok(Response::Ok(answer)) => Ok(Ok(answer)),
            Ok(Response::Err { error }) => Ok(Err(error)),
            Err(error) => Err(self.outage(&format!("JetStream did not answer {api}"), error)),
        }
    }

    /// The same where any refusal is an outage.
    pub(super) async fn demand<T: DeserializeOwned>(&self, api: &str, body: &Value) -> Result<T, Error> {
        self.ask(api, body).await?.map_err(|error| self.outage(&format!("JetStream refused {api}"), error))
    }

    /// `None` if there is no such stream.
    pub(super) async fn stream(&self, name: &str) -> Result<Option<StreamInfo>, Error> {
        match self.ask::<StreamInfo>(&format!("STREAM.INFO.{name}"), &Value::Null).await? {
            // Without a leader, a replica that is behind may answer.
            Ok(StreamInfo { cluster: Some(Cluster { leader: None }), .. }) => {
                Err(Error::Outage(format!("the stream {name} has no leader")))
            }
            Ok(info) => Ok(Some(info)),
            Err(error) if error.error_code() == ErrorCode::STREAM_NOT_FOUND => Ok(None),
            Err(error) => Err(self.outage(&format!("cannot look up the stream {name}"), error)),
        }
    }

    pub(super) fn outage(&self, what: &str, cause: impl Display) -> Error {
        let complaint = self.complaint.lock().take().map_or_default(|text| format!("; the server said: {text}"));
        Error::Outage(format!("{what}: {cause}{complaint}"))
    }
}

/// A time of the server's as nanoseconds since 1970. It writes the year 1 or 1970 where there is none.
pub(super) fn nanoseconds(time: &str) -> Option<i64> {
    i64::try_from(time.parse::<jiff::Timestamp>().ok()?.as_nanosecond()).ok().filter(|time| *time > 0)
}

/// Names become part of the API's subjects.
pub(super) fn check_name(key: &str, name: &str) -> Result<(), Invalid> {
    if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control() || ".*>/\\".contains(c)) {
        return Err(Invalid::new(
            key,
            format!("{name:?} is not a name: it may not be empty or contain blanks or . * > / \\"),
        ));
    }
    Ok(())
}

pub(super) fn check_subject(key: &str, subject: &str, allows_wildcards: bool) -> Result<(), Invalid> {
    let is_word = |token: &str| {
        !token.is_empty() && !token.contains(|c: char| c.is_whitespace() || c.is_control() || "*>".contains(c))
    };
    let last = subject.split('.').count() - 1;
    let is_valid = |(at, token): (usize, &str)| {
        is_word(token) || (allows_wildcards && (token == "*" || (token == ">" && at == last)))
    };
    if subject.split('.').enumerate().all(is_valid) {
        return Ok(());
    }
    let wildcards = if allows_wildcards { "* for one word, and > at the end for the rest" } else { "no wildcards" };
    Err(Invalid::new(key, format!("{subject:?} is not a subject: write words separated by dots, with {wildcards}")))
}
