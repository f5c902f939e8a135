//! HTTP/1.1 client for admin ports, which `types` also uses for the public port: one deadline for all of a command's
//! requests, and a bound on the size of a response.

use std::fmt;
use std::io::{self, BufRead, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::OnceLock;
use std::time::Duration;

use berth_shared::net::outgoing::{self, Client, Proxies};
use berth_shared::net::tls::Trust;
use berth_shared::problem::Outcome;
use berth_shared::process::config::Environment;
use berth_shared::process::text;
use berth_shared::process::watched::read_once;
use berth_shared::seam::{Seams, network};
use berth_shared::views::deployment_view::Mistake;
use bytes::Bytes;
use clap::Args;
use http::{Method, Request, StatusCode, header};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Deadline for connecting and all requests together. The admin port itself waits a while for nodes that do not answer.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Bounds the body of a response. The largest cluster, with 16,384 shards, needs a few MiB.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// The only path that is asked of the public port.
const KINDS_PATH: &str = "/v1/kinds";
/// The beginning of the member `type` in Berth's problem documents. A proxy may send documents of its own.
const PROBLEM_TYPE_PREFIX: &str = "urn:berth:problem:";
/// The statuses with which proxies enforce sign-ins and limits.
const PROXY_REFUSALS: [u16; 6] = [401, 403, 407, 408, 413, 429];
/// Stands for standard input in place of a file.
pub(crate) const STANDARD_INPUT: &str = "-";
/// Bounds a credential on standard input.
const CREDENTIAL_BYTES_MAX: u64 = 64 << 10;
/// Environment variable with the words that run a program where it reaches the nodes, such as `kubectl exec -i POD --`. They
/// also pipe the credential into it, if one is needed.
const PREFIX_VARIABLE: &str = "BERTHCLI_PREFIX";

/// Address of an admin port: `http://host:port`, `https://host:port`, or `host:port` for plain HTTP. A path may follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Address {
    is_encrypted: bool,
    /// `host:port`
    authority: String,
    /// The path under which a proxy serves the port, without a final slash. It may be empty.
    prefix: String,
}

/// The credential and the trusted CAs for a port.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Access {
    /// File with the API key or token for the port, if it requires one. `-` reads it from standard input.
    #[arg(long, value_name = "FILE", global = true)]
    token_file: Option<PathBuf>,
    /// PEM file with the CAs to trust for an address with https://. Without it, those of the system.
    #[arg(long, value_name = "FILE", global = true)]
    ca_file: Option<PathBuf>,
}

impl Access {
    pub(crate) fn has_credential(&self) -> bool {
        self.token_file.is_some()
    }

    pub(crate) fn reads_standard_input(&self) -> bool {
        self.token_file.as_deref() == Some(Path::new(STANDARD_INPUT))
    }

    /// The contents of `--ca-file`.
    pub(crate) async fn certificates(&self, seams: &Seams) -> Result<Option<Vec<u8>>, Error> {
        let Some(file) = &self.ca_file else { return Ok(None) };
        let pem = read_once(file, seams).await;
        pem.map(Some).map_err(|error| Error::Certificates { file: file.clone(), cause: error.to_string() })
    }

    /// The key or token.
    pub(crate) async fn token(&self, seams: &Seams) -> Result<Option<String>, Error> {
        let Some(file) = &self.token_file else { return Ok(None) };
        let unusable = |cause: String| Error::Credential { file: file.clone(), cause };
        let contents = match self.reads_standard_input() {
            true => seams.spawner.blocking(read_standard_input).await.map_err(unusable)?,
            false => read_once(file, seams).await.map_err(|error| unusable(error.to_string()))?,
        };
        let contents = text::decode(&contents).map_err(|error| unusable(error.to_string()))?;
        let token = contents.trim();
        let is_one_word = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        is_one_word.then(|| Some(token.to_owned())).ok_or_else(|| unusable("it holds no key or token".to_owned()))
    }
}

/// Reads one line. It is kept, because a command may connect several times.
fn read_standard_input() -> Result<Vec<u8>, String> {
    static LINE: OnceLock<Result<Vec<u8>, String>> = OnceLock::new();
    let read = || {
        if io::stdin().is_terminal() {
            eprint!("Key or token: ");
        }
        let mut line = Vec::new();
        let read = io::stdin().lock().take(CREDENTIAL_BYTES_MAX).read_until(b'\n', &mut line);
        read.map(|_| line).map_err(|error| error.to_string())
    };
    LINE.get_or_init(read).clone()
}

/// Writes `berth recover` commands that work when they are pasted into the operator's shell.
#[derive(Clone, Debug)]
pub(crate) struct Pasted {
    pub(crate) program: String,
    /// The value of [`PREFIX_VARIABLE`].
    pub(crate) prefix: Option<String>,
    pub(crate) access: Access,
}

impl Pasted {
    pub(crate) fn of_this_process(access: &Access) -> Self {
        let program = std::env::args().next().unwrap_or_else(|| "berth".to_owned());
        let prefix = std::env::var(PREFIX_VARIABLE).ok().map(|prefix| prefix.trim().to_owned());
        Self { program, prefix: prefix.filter(|prefix| !prefix.is_empty()), access: access.clone() }
    }

    /// The command that lists the lost shards of the node with this admin port.
    pub(crate) fn recover(&self, node: &Address) -> String {
        let Access { token_file, ca_file } = &self.access;
        let (start, token_file) = match &self.prefix {
            Some(prefix) => (format!("{prefix} berth"), token_file.as_ref().map(|_| Path::new(STANDARD_INPUT))),
            None => (quoted(&self.program), token_file.as_deref()),
        };
        let mut words = vec![start, "recover --url".to_owned(), quoted(&node.to_string())];
        for (flag, file) in [("--token-file", token_file), ("--ca-file", ca_file.as_deref())] {
            words.extend(file.map(|file| format!("{flag} {}", quoted(&file.to_string_lossy()))));
        }
        words.join(" ")
    }
}

/// Quotes a word for a POSIX shell, unless it needs no quotes.
pub(crate) fn quoted(word: &str) -> String {
    match word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:".contains(c)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the credential in {}: {cause}", file.display())]
    Credential { file: PathBuf, cause: String },
    #[error("cannot read {}: {cause}", file.display())]
    Certificates { file: PathBuf, cause: String },
    #[error("nothing answers at {address}: {cause}. {hint}")]
    Silent { address: Address, cause: String, hint: &'static str },
    #[error("{address} does not answer within {} s", limit.as_secs())]
    Late { address: Address, limit: Duration },
    /// The request may have arrived.
    #[error("{address} gives no answer to {path}: {cause}")]
    Interrupted { address: Address, path: String, cause: String },
    /// A refusal that is usual for a proxy, and that says nothing about the port behind it.
    #[error("{address} answers {path} with {status}, probably from a proxy")]
    Blocked { address: Address, path: String, status: StatusCode },
    /// The answer to a request that changes something is late, lost or unreadable, or leaves the outcome open.
    #[error("{0}. The request may have taken effect, so check that before you repeat it")]
    InDoubt(Box<Self>),
    /// The admin port answered with a problem document; this is its detail.
    #[error("{0}")]
    Problem(String),
    /// The problem of a deployment that was refused.
    #[error("{0}")]
    Mistake(Mistake),
    /// A problem whose member `outcome` is `unknown`.
    #[error("{0}")]
    Unconfirmed(String),
    /// Any other problem with the status 503.
    #[error("{0}")]
    Unavailable(String),
    #[error(
        "{address} answers {path} with {status}: is it an admin port? By default, that is 8090 on a gateway and 7490 on a node"
    )]
    Refused { address: Address, path: String, status: StatusCode },
    #[error("{address} answers {path} with an unexpected body: {cause}")]
    Garbled { address: Address, path: String, cause: String },
}

impl FromStr for Address {
    type Err = io::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = |why| io::Error::new(io::ErrorKind::InvalidInput, why);
        let is_encrypted = text.starts_with("https://");
        let rest = text.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
        let (authority, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        if !prefix.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~".contains(&byte)) {
            return Err(invalid("give only a host and a port, and any path prefix, as in http://127.0.0.1:8080/berth"));
        }
        let has_port = authority.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
        let authority = &match (has_port, is_encrypted) {
            (false, true) => format!("{authority}:443"),
            (false, false) if text.starts_with("http://") => format!("{authority}:80"),
            _ => authority.to_owned(),
        };
        match network::parts(authority)? {
            ("", _) => Err(invalid("the host is missing, as in http://127.0.0.1:8090")),
            _ => Ok(Self { is_encrypted, authority: authority.to_owned(), prefix: prefix.to_owned() }),
        }
    }
}

impl Address {
    /// True if only its own machine can reach the port.
    pub(crate) fn is_loopback(&self) -> bool {
        berth_shared::process::config::is_loopback(&self.authority)
    }

    /// The same scheme with another `host:port`, and no prefix.
    pub(crate) fn with_authority(&self, authority: String) -> Self {
        Self { is_encrypted: self.is_encrypted, authority, prefix: String::new() }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.is_encrypted { "https" } else { "http" }, self.authority, self.prefix)
    }
}

/// The members of a problem document that are used.
#[derive(Debug, Deserialize)]
struct Problem {
    #[serde(rename = "type")]
    type_uri: String,
    detail: String,
    outcome: Option<String>,
    reason: Option<String>,
    file: Option<String>,
    line: Option<u32>,
    column: Option<u32>,
}

impl Problem {
    /// `None` unless the body is a problem document of Berth.
    fn parse(body: &[u8]) -> Option<Self> {
        serde_json::from_slice::<Self>(body).ok().filter(|problem| problem.type_uri.starts_with(PROBLEM_TYPE_PREFIX))
    }

    fn into_mistake(self) -> Mistake {
        let place = Mistake { message: String::new(), file: self.file, line: self.line, column: self.column };
        Mistake { message: self.detail.strip_prefix(&place.to_string()).unwrap_or(&self.detail).to_owned(), ..place }
    }
}

/// Requests to one admin port.
pub(crate) struct Asking<'a> {
    client: Client,
    address: &'a Address,
    token: Option<String>,
    hint: &'static str,
    /// True if the latest request may change something.
    is_changing: bool,
}

/// Runs `asking` with a client for `address`. `hint` ends the error text when nothing answers there.
pub(crate) async fn ask<'a, T>(
    seams: &Seams,
    address: &'a Address,
    access: &Access,
    hint: &'static str,
    asking: impl AsyncFnOnce(&mut Asking<'a>) -> Result<T, Error>,
) -> Result<T, Error> {
    ask_within(ANSWER_MAX, seams, address, access, hint, asking).await
}

/// Like [`ask`], for a request that takes longer.
pub(crate) async fn ask_within<'a, T>(
    limit: Duration,
    seams: &Seams,
    address: &'a Address,
    access: &Access,
    hint: &'static str,
    asking: impl AsyncFnOnce(&mut Asking<'a>) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut port = Asking::open(seams, address, access, hint).await?;
    let asked = seams.spawner.timeout(limit, asking(&mut port)).await;
    asked.unwrap_or_else(|| Err(Error::Late { address: address.clone(), limit })).map_err(|error| port.explain(error))
}

impl<'a> Asking<'a> {
    async fn open(seams: &Seams, address: &'a Address, access: &Access, hint: &'static str) -> Result<Self, Error> {
        let token = access.token(seams).await?;
        let trust = match address.is_encrypted {
            true => Trust::file_or_system(access.ca_file.as_deref(), &Environment::of_process(), seams).await,
            false => Trust::system(&Environment::default(), &[], seams),
        };
        let trust =
            trust.map_err(|error| Error::Silent { address: address.clone(), cause: error.to_string(), hint })?;
        Ok(Self { client: Client::new(trust, Proxies::default(), seams), address, token, hint, is_changing: false })
    }

    pub(crate) async fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Error> {
        self.is_changing = false;
        self.decode(path, &self.send(Method::GET, path, Bytes::new()).await?)
    }

    pub(crate) async fn post<T: DeserializeOwned>(&mut self, path: &str, body: Vec<u8>) -> Result<T, Error> {
        self.is_changing = true;
        self.decode(path, &self.send(Method::POST, path, body.into()).await?)
    }

    /// A POST that only shows what would happen, unless it is confirmed.
    pub(crate) async fn propose<T: DeserializeOwned>(
        &mut self,
        path: &str,
        body: Vec<u8>,
        is_confirmed: bool,
    ) -> Result<T, Error> {
        self.is_changing = is_confirmed;
        self.decode(path, &self.send(Method::POST, path, body.into()).await?)
    }

    pub(crate) async fn put<T: DeserializeOwned>(&mut self, path: &str, body: Vec<u8>) -> Result<T, Error> {
        self.is_changing = true;
        self.decode(path, &self.send(Method::PUT, path, body.into()).await?)
    }

    pub(crate) async fn delete<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Error> {
        self.is_changing = true;
        self.decode(path, &self.send(Method::DELETE, path, Bytes::new()).await?)
    }

    /// Says so if a change may have taken effect despite the error.
    fn explain(&self, error: Error) -> Error {
        let is_open = matches!(
            error,
            Error::Late { .. } | Error::Interrupted { .. } | Error::Garbled { .. } | Error::Unconfirmed(_)
        );
        if is_open && self.is_changing { Error::InDoubt(Box::new(error)) } else { error }
    }

    fn decode<T: DeserializeOwned>(&self, path: &str, body: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(body).map_err(|error| self.garbled(path, error.to_string()))
    }

    fn garbled(&self, path: &str, cause: String) -> Error {
        Error::Garbled { address: self.address.clone(), path: path.to_owned(), cause }
    }

    /// Returns bytes, so that it is not compiled again for each type of answer.
    async fn send(&self, method: Method, path: &str, body: Bytes) -> Result<Bytes, Error> {
        let (address, hint) = (self.address, self.hint);
        let without_query = || path.split('?').next().unwrap_or_default().to_owned();
        let interrupted = |cause: String| Error::Interrupted { address: address.clone(), path: without_query(), cause };
        let garbled = |cause| self.garbled(path, cause);
        let mut request = Request::builder().method(&method).uri(format!("{address}{path}"));
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}").into_bytes());
        }
        let request = request.header(header::CONTENT_TYPE, "application/json").body(body);
        let request = request.map_err(|error| garbled(error.to_string()))?;
        let answer = match method {
            Method::GET => self.client.send_bounded(request, ANSWER_BYTES_MAX).await,
            _ => self.client.send_once(request, ANSWER_BYTES_MAX).await,
        };
        let answer = answer.map_err(|error| match error {
            outgoing::Error::Connect { cause, .. } | outgoing::Error::Refused { cause, .. } => {
                Error::Silent { address: address.clone(), cause, hint }
            }
            outgoing::Error::Interrupted(_) => interrupted(error.to_string()),
            error => garbled(error.to_string()),
        })?;
        let status = answer.status();
        let body = answer.into_body().ok_or_else(|| garbled("it is too long".to_owned()))?;
        if matches!(status, StatusCode::OK | StatusCode::ACCEPTED) {
            return Ok(body);
        }

        let refused = || Error::Refused { address: address.clone(), path: path.to_owned(), status };
        let Some(problem) = Problem::parse(&body) else {
            return Err(if status.is_server_error() {
                interrupted(format!("the status is {status}, probably from a proxy"))
            } else if PROXY_REFUSALS.contains(&status.as_u16()) {
                Error::Blocked { address: address.clone(), path: without_query(), status }
            } else {
                refused()
            });
        };
        if status == StatusCode::UNAUTHORIZED && path != KINDS_PATH && !self.is_admin_port().await {
            return Err(refused());
        }
        // Any other port of Berth answers an unknown path with a 404 problem document too, which then means "no admin port".
        let names_one =
            ["/v1/recovery/", "/v1/penalties/", "/v1/local/nodes/"].iter().any(|start| path.starts_with(start));
        Err(match status {
            _ if problem.outcome.as_deref() == Some(Outcome::Unknown.as_str()) => Error::Unconfirmed(problem.detail),
            StatusCode::SERVICE_UNAVAILABLE => Error::Unavailable(problem.detail),
            _ if problem.reason.as_deref() == Some("invalid-deployment") => Error::Mistake(problem.into_mistake()),
            StatusCode::NOT_FOUND if !names_one => refused(),
            _ => Error::Problem(problem.detail),
        })
    }

    /// Admin ports answer this probe without a credential. A proxy may hide it, so only a 401 counts against them.
    async fn is_admin_port(&self) -> bool {
        let Ok(probe) = Request::get(format!("{}/livez", self.address)).body(Bytes::new()) else { return true };
        !self
            .client
            .send_once(probe, ANSWER_BYTES_MAX)
            .await
            .is_ok_and(|answer| answer.status() == StatusCode::UNAUTHORIZED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_commands_are_quoted_and_take_the_prefix() {
        let access = Access { token_file: Some("my key's".into()), ca_file: Some("/etc/ca.pem".into()) };
        let pasted = Pasted { program: "./berth".to_owned(), prefix: None, access };
        let node: Address = "https://[fd00::1]:7490".parse().unwrap();
        assert_eq!(
            pasted.recover(&node),
            r"./berth recover --url 'https://[fd00::1]:7490' --token-file 'my key'\''s' --ca-file /etc/ca.pem"
        );
        let in_pod = Pasted { prefix: Some("cat key | kubectl exec -i pod --".to_owned()), ..pasted };
        assert_eq!(
            in_pod.recover(&"a:1".parse().unwrap()),
            "cat key | kubectl exec -i pod -- berth recover --url http://a:1 --token-file - --ca-file /etc/ca.pem"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_credential_that_powershell_has_saved_is_read() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        let bytes: Vec<u8> = "\u{feff}key\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        io::Write::write_all(&mut file, &bytes).unwrap();
        let access = Access { token_file: Some(file.path().to_owned()), ca_file: None };
        assert_eq!(access.token(&Seams::simulated(1)).await.unwrap().unwrap(), "key");
    }

    #[test]
    fn a_scheme_implies_its_port() {
        for (text, address) in
            [("https://api.example/", "https://api.example:443"), ("http://[::1]", "http://[::1]:80")]
        {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), address);
        }
    }
}
