//! Sends one attempt of a call over HTTP. Redirects are never followed, so requests and secrets go only to the configured server.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};

use berth_shared::net::outgoing::{self, Client, Proxies, Unfinished};
use berth_shared::net::tls::Trust;
use berth_shared::process::cause::in_one_line;
use berth_shared::process::config::Environment;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{HttpAttempt, TraceContext};

use super::aws::Signer;
use super::content::{Secrets, content, named_headers};
use super::limits::rate_limit;
use super::oauth::Tokens;
use super::secret::Secret;
use crate::config::EndpointConfig;
use crate::entity::call::{Content, RESPONSE_BYTES_MAX, Received, check_header_name, check_target};
use crate::shard::messaging::agenda::Request;
use crate::shard::messaging::calls::{AttemptTrace, CallTransport, Failure, Refusal, Response};

#[derive(Debug)]
pub(super) struct HttpTransport {
    /// Each endpoint has its own connections.
    client: Client,
    url: Uri,
    headers: Vec<(HeaderName, Secret)>,
    key_header: HeaderName,
    timeout: Duration,
    tokens: Option<Tokens>,
    signer: Option<Signer>,
    seams: Seams,
}

impl HttpTransport {
    /// The error names the setting that cannot be used.
    pub(super) async fn start(
        config: &EndpointConfig,
        environment: &Environment,
        seams: &Seams,
    ) -> Result<Self, String> {
        let mut headers = Vec::new();
        for (name, header) in &config.headers {
            let value = Secret::start(header, environment, seams).await;
            let value = value.map_err(|cause| format!("headers.{name}: {cause}"))?;
            headers.push((name.parse().map_err(|_| format!("headers.{name}: it is not the name of a header"))?, value));
        }
        let trust = Trust::file_or_system(config.ca_file.as_deref(), environment, seams).await;
        let proxies = Proxies::of(environment).map_err(|error| error.to_string())?;
        let client = Client::new(trust.map_err(|error| in_one_line(&error))?, proxies, seams);
        let tokens = match &config.oauth {
            Some(oauth) => Some(Tokens::start(oauth, client.clone(), environment, seams).await?),
            None => None,
        };
        let signer = match &config.aws {
            Some(aws) => Some(Signer::start(aws, environment, seams).await?),
            None => None,
        };
        Ok(Self {
            client,
            timeout: config.timeout.0,
            tokens,
            signer,
            url: config.url.parse().map_err(|_| "url is not a URL")?,
            headers,
            key_header: config.key_header_or_default().parse().map_err(|_| "key_header is not the name of a header")?,
            seams: seams.clone(),
        })
    }

    /// The URL without its path, which may be a secret.
    pub(super) fn origin(&self) -> String {
        format!(
            "{}://{}",
            self.url.scheme_str().unwrap_or_default(),
            self.url.authority().map_or("", |host| host.as_str())
        )
    }

    /// Builds the HTTP request. It checks the stored one again, because that may come from an archive.
    pub(super) fn build(&self, call: &Request, trace: Option<TraceContext<'_>>) -> Option<http::Request<Bytes>> {
        check_target(&call.target).ok()?;
        let base = if call.target.starts_with('/') { self.url.path().trim_end_matches('/') } else { self.url.path() };
        let mut url = self.url.clone().into_parts();
        url.path_and_query = Some([base, &call.target].concat().parse().ok()?);
        let request = http::Request::builder().method(&call.method[..]).uri(url);
        let mut request = request.body(Bytes::from(call.body.clone())).ok()?;
        let headers = request.headers_mut();
        // Some servers refuse a POST without a length, and the client states none for an empty body.
        if call.body.is_empty() && !["GET", "DELETE"].contains(&&call.method[..]) {
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from(0));
        }
        for (name, value) in &call.headers {
            check_header_name(name).ok()?;
            headers.insert(name.parse::<HeaderName>().ok()?, value.parse().ok()?);
        }
        let has_own_key = headers.get(&self.key_header).is_some_and(|key| !key.as_bytes().trim_ascii().is_empty());
        if !(call.key_yields && has_own_key) {
            headers.insert(&self.key_header, call.key.parse().ok()?);
        }
        for (name, secret) in &self.headers {
            headers.insert(name, HeaderValue::clone(&secret.value()));
        }
        if let Some(tokens) = &self.tokens {
            headers.insert(header::AUTHORIZATION, tokens.authorization()?);
        }
        if let Some(signer) = &self.signer {
            request = signer.sign(request)?;
        }
        // These are not signed, because proxies change them.
        let headers = request.headers_mut();
        headers.entry(header::ACCEPT_ENCODING).or_insert(HeaderValue::from_static("gzip"));
        if let Some(trace) = trace.filter(|_| !headers.contains_key("traceparent")) {
            headers.insert("traceparent", trace.parent.text().as_str().parse().ok()?);
            if !trace.state.is_empty() {
                headers.entry("tracestate").or_insert(trace.state.parse().ok()?);
            }
        }
        Some(request)
    }

    async fn attempt(&self, call: &Request, trace: Option<TraceContext<'_>>) -> Result<Response, Failure> {
        let invalid =
            || Failure { may_have_arrived: false, cause: "the stored request is invalid".to_owned(), head: None };
        let request = self.build(call, trace).ok_or_else(invalid)?;
        let (secrets, authorization) = (self.secrets(&request), request.headers().get(header::AUTHORIZATION).cloned());
        let response =
            self.client.send_once_within(request, RESPONSE_BYTES_MAX, self.timeout, self.seams.spawner).await;
        let response = match response {
            Ok(response) => response,
            Err(Unfinished { head: Some(head), .. }) if needs_no_body(head.status().as_u16()) => {
                head.map(|()| Some(Bytes::new()))
            }
            Err(unfinished) => return Err(failure(unfinished, call, &secrets)),
        };
        let (status, headers) = (response.status().as_u16(), response.headers());
        let content = match content(headers, response.body().as_deref(), &secrets) {
            Some(content) => content,
            None if needs_no_body(status) => Content::Text(String::new()),
            None => {
                let cause = format!("status {status}, but its compressed body is incomplete or damaged");
                let head = Some(Box::new(without_body(status, headers, call, &secrets)));
                return Err(Failure { may_have_arrived: true, cause, head });
            }
        };
        let limit = rate_limit(status, headers, &content, self.signer.is_some());
        let asked = asked_pause(status, headers, self.seams.clock.wall_micros());
        let refusal = match self.tokens.as_ref().zip(authorization).filter(|_| status == 401) {
            Some((tokens, authorization)) => {
                tokens.note_refusal(&authorization);
                Some(Refusal::Token)
            }
            None => (limit.is_some() || (status == 403 && asked.is_some())).then_some(Refusal::RateLimit),
        };
        Ok(Response {
            received: Received::new(status, named_headers(headers, &call.response_headers, &secrets), content),
            retry_after: asked.or(limit),
            refusal,
            should_retry: ["stripe-should-retry", "x-should-retry"].into_iter().find_map(|name| parsed(headers, name)),
            is_replayed: parsed(headers, "idempotent-replayed") == Some(true),
        })
    }

    fn secrets(&self, request: &http::Request<Bytes>) -> Secrets {
        let sent = |(name, secret): &(HeaderName, Secret)| Some(secret.hidden_parts(request.headers().get(name)?));
        let signing = self.tokens.iter().flat_map(Tokens::secrets).chain(self.signer.iter().flat_map(Signer::secrets));
        Secrets::new(self.headers.iter().filter_map(sent).flatten().chain(signing))
    }
}

impl CallTransport for HttpTransport {
    fn prepare(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            let Some(tokens) = &self.tokens else { return Ok(()) };
            tokens.renew().await
        })
    }

    fn send<'a>(
        &'a self,
        call: &'a Request,
        trace: Option<AttemptTrace<'a>>,
    ) -> BoxFuture<'a, Result<Response, Failure>> {
        Box::pin(async move {
            let sent = self.attempt(call, trace.map(|trace| trace.context)).await;
            if let Some(AttemptTrace { span, resends, .. }) = trace {
                let status = match &sent {
                    Ok(response) => Ok(response.received.status),
                    Err(failure) => Err(if failure.may_have_arrived { "interrupted" } else { "unsent" }),
                };
                span.sent(&HttpAttempt { method: &call.method, url: &self.url, resends, status });
            }
            sent
        })
    }
}

fn failure(Unfinished { error, head }: Unfinished, call: &Request, secrets: &Secrets) -> Failure {
    let head = head.map(|head| Box::new(without_body(head.status().as_u16(), head.headers(), call, secrets)));
    Failure {
        may_have_arrived: matches!(error, outgoing::Error::Interrupted(_) | outgoing::Error::Long(_)),
        cause: match &head {
            Some(head) => format!("status {}, but its body is incomplete; {error}", head.status),
            None => error.to_string(),
        },
        head,
    }
}

/// True for the refusals that count even if their body breaks off.
fn needs_no_body(status: u16) -> bool {
    matches!(status, 401 | 429)
}

fn without_body(status: u16, headers: &HeaderMap, call: &Request, secrets: &Secrets) -> Received {
    let named = named_headers(headers, &call.response_headers, secrets);
    Received::new(status, named, Content::Text(String::new()))
}

/// The pause that a response asks for. GitHub names the end of a used-up quota in seconds since 1970, in place of `Retry-After`.
pub(super) fn asked_pause(status: u16, headers: &HeaderMap, now_micros: u64) -> Option<Duration> {
    let is_used_up = matches!(status, 403 | 429) && parsed(headers, "x-ratelimit-remaining") == Some(0_u64);
    let reset = parsed(headers, "x-ratelimit-reset").filter(|_| is_used_up).map(Duration::from_secs);
    outgoing::retry_after(headers, now_micros).or(reset.map(|at| at.saturating_sub(Duration::from_micros(now_micros))))
}

fn parsed<T: std::str::FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}
