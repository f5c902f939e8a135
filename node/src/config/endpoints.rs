//! The section `[endpoints]`: the HTTP servers that kinds may call.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use berth_shared::key;
use berth_shared::net::outgoing;
use berth_shared::process::config::{self, HumanDuration, Validate, allow, nested, within};
use serde::{Deserialize, Deserializer, Serialize};

use super::{AwsConfig, OauthConfig};
use crate::entity::call::{KEY_HEADER, check_header_name, check_target};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct EndpointConfig {
    /// The URL to which the path of a call is appended.
    pub url: String,
    /// Headers of every request. They replace those of the call.
    pub headers: BTreeMap<String, HeaderConfig>,
    /// Time limit for one attempt.
    pub timeout: HumanDuration,
    /// Limit on the running attempts of the whole cluster.
    pub concurrency: u32,
    /// Limit on the attempts of the whole cluster, per second.
    pub rate: Option<f64>,
    /// The statuses that are retried, in place of redirects, 401, 408, 409, 429 and 5xx.
    pub retry_on: Option<Vec<u16>>,
    /// The header by which the service recognizes a repeated request. With it, calls that have only the default key are repeated too.
    pub key_header: Option<String>,
    /// File with the authorities that are trusted for this endpoint, in place of the system's.
    pub ca_file: Option<PathBuf>,
    /// At most one of these is set.
    pub oauth: Option<OauthConfig>,
    pub aws: Option<AwsConfig>,
}

/// The value of a header, or a secret for signing in. Exactly one of `file`, `env` and `value` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self", default, deny_unknown_fields)]
pub struct HeaderConfig {
    /// A file with a secret. It is read again when it changes.
    pub file: Option<PathBuf>,
    /// The name of an environment variable with a secret.
    pub env: Option<String>,
    /// A value that is not secret.
    pub value: Option<String>,
    /// Text before the value, such as `Bearer `.
    pub prefix: String,
}

const HEADER_FORMS: &str =
    "{ file = \"PATH\" } or { env = \"NAME\" } for a secret, or { value = \"TEXT\" }, each with an optional prefix";

impl Default for EndpointConfig {
    fn default() -> Self {
        Self {
            url: String::new(),
            headers: BTreeMap::new(),
            timeout: HumanDuration(Duration::from_secs(30)),
            concurrency: 64,
            rate: None,
            retry_on: None,
            key_header: None,
            ca_file: None,
            oauth: None,
            aws: None,
        }
    }
}

impl EndpointConfig {
    pub(crate) fn key_header_or_default(&self) -> &str {
        self.key_header.as_deref().unwrap_or(KEY_HEADER)
    }
}

pub(super) fn validate(endpoints: &BTreeMap<String, EndpointConfig>) -> Result<(), config::Error> {
    endpoints.iter().try_for_each(|(name, endpoint)| {
        let names = "names of a lower-case letter followed by up to 63 lower-case letters, digits or hyphens";
        allow(key::check_name(name).is_ok(), "endpoints", format!("the name {name:?}"), names)?;
        nested(&format!("endpoints.{name}"), endpoint)
    })
}

impl Validate for EndpointConfig {
    fn validate(&self) -> Result<(), config::Error> {
        let is_plain = |uri: http::Uri| check_target(uri.path()).is_ok();
        let is_url =
            outgoing::is_address(&self.url) && !self.url.contains(['?', '#']) && self.url.parse().is_ok_and(is_plain);
        // Not quoted, because it may have a password.
        let url = if self.url.is_empty() { "no value" } else { "this value" };
        allow(is_url, "url", url, "http:// or https:// URLs without a user, a query or segments of dots")?;
        within(
            "timeout",
            self.timeout,
            HumanDuration(Duration::from_millis(100))..=HumanDuration(Duration::from_secs(3600)),
        )?;
        within("concurrency", self.concurrency, 1..=100_000)?;
        self.rate.map_or(Ok(()), |rate| within("rate", rate, 0.01..=1_000_000.0))?;
        self.retry_on.iter().flatten().try_for_each(|status| within("retry_on", *status, 300..=599))?;
        let key_header = self.key_header_or_default().to_ascii_lowercase();
        let names = "names of headers, except those that choose the server or delimit the request";
        allow(check_header_name(&key_header).is_ok(), "key_header", format!("{key_header:?}"), names)?;
        for (name, HeaderConfig { file, env, value, .. }) in &self.headers {
            let name = name.to_ascii_lowercase();
            allow(check_header_name(&name).is_ok(), "headers", format!("the name {name:?}"), names)?;
            allow(name != key_header, "headers", format!("the name {name:?}"), "other names than key_header")?;
            let sources = [file.is_some(), env.is_some(), value.is_some()].into_iter().filter(|is_set| *is_set).count();
            allow(sources == 1, &format!("headers.{name}"), format!("a table with {sources} sources"), HEADER_FORMS)?;
        }
        let has_header = self.headers.keys().any(|name| name.eq_ignore_ascii_case("authorization"));
        let ways = usize::from(has_header) + usize::from(self.oauth.is_some()) + usize::from(self.aws.is_some());
        let key = if self.oauth.is_some() { "oauth" } else { "aws" };
        allow(ways <= 1, key, "a second way to sign in", "only one of oauth, aws and headers.authorization")?;
        self.oauth.iter().try_for_each(|oauth| nested("oauth", oauth))?;
        self.aws.iter().try_for_each(|aws| nested("aws", aws))
    }
}

impl Serialize for HeaderConfig {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for HeaderConfig {
    /// The error never quotes the value, which may be the secret itself.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let table = Some(serde_json::Value::deserialize(deserializer)?).filter(serde_json::Value::is_object);
        let header = table.and_then(|table| Self::deserialize(table).ok());
        header.ok_or_else(|| serde::de::Error::custom(format!("a header or a secret is written as {HEADER_FORMS}")))
    }
}
