//! Makes one attempt to deliver a webhook, and says what its response means. Redirects are never followed, so records and credentials
//! go only to the configured address.

use std::time::Duration;

use berth_shared::net::outgoing;
use berth_shared::seam::random::SystemRandom;
use berth_shared::telemetry::{HttpAttempt, RequestSpan, Role, Tracing};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Request, Response, Uri};

use super::rotating::Rotating;
use super::signature::{self, Keys};
use crate::driver::{Record, Secret};

pub(super) const ANSWER_BYTES_MAX: usize = 64 << 10;
/// How much of a refusal's body goes into the dead letter.
const EXCERPT_BYTES: usize = 500;
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

pub(super) struct Endpoint {
    pub client: outgoing::Client,
    pub url: Rotating<Uri>,
    pub keys: Rotating<Keys>,
    pub authorization: Option<Rotating<HeaderValue>>,
    pub timeout: Duration,
    /// Statuses that count as delivered, besides 2xx.
    pub accept: Vec<u16>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// There is no body if it was longer than [`ANSWER_BYTES_MAX`].
    Delivered {
        status: u16,
        body: Option<Bytes>,
    },
    /// The record is at fault.
    Refused(String),
    /// The receiver wants no more webhooks.
    Gone,
    Failed {
        cause: String,
        retry_after: Duration,
    },
}

impl Endpoint {
    /// `resends` is the number of earlier attempts.
    pub(super) async fn send(&self, id: &str, record: &Record, resends: u32) -> Attempt {
        let failed = |cause| Attempt::Failed { cause, retry_after: Duration::ZERO };
        let mut request = match self.request(id, record) {
            Ok(request) => request,
            Err(error) => return failed(error.to_string()),
        };

        let (trace, url) = (span_of(record), request.uri().clone());
        if let Some(parent) =
            trace.as_ref().and_then(|trace| HeaderValue::from_str(trace.traceparent.text().as_str()).ok())
        {
            request.headers_mut().insert("traceparent", parent);
        }
        if let Some(state) = record.tracestate.as_deref().and_then(|state| HeaderValue::from_str(state).ok()) {
            request.headers_mut().insert("tracestate", state);
        }
        let sent = tokio::time::timeout(self.timeout, self.client.send_bounded(request, ANSWER_BYTES_MAX)).await;
        if let Some(trace) = trace {
            let status = match &sent {
                Ok(Ok(response)) => Ok(response.status().as_u16()),
                Ok(Err(_)) => Err("connection"),
                Err(_) => Err("timeout"),
            };
            trace.sent(&HttpAttempt { method: "POST", url: &url, resends, status });
        }

        match sent {
            Ok(Ok(response)) => judge(response, &self.accept, jiff::Timestamp::now()),
            Ok(Err(error)) => failed(format!("the webhook has failed: {error}")),
            Err(_) => failed(format!("the webhook has not answered within {:?}", self.timeout)),
        }
    }

    fn request(&self, id: &str, record: &Record) -> anyhow::Result<Request<Bytes>> {
        let (body, timestamp) = (record.value.get().as_bytes(), jiff::Timestamp::now().as_second().to_string());
        let mut request = Request::post(&*self.url.get()?)
            .header(CONTENT_TYPE, "application/json")
            .header(signature::ID, id.as_bytes())
            .header(signature::SIGNATURE, self.keys.get()?.sign(id, &timestamp, body))
            .header(signature::TIMESTAMP, timestamp);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, &*authorization.get()?);
        }
        Ok(request.body(Bytes::copy_from_slice(body))?)
    }
}

/// An attempt continues the trace of its record, or else begins its own. It never joins that of its page.
fn span_of(record: &Record) -> Option<RequestSpan> {
    let tracing = Tracing::of_process();
    match record.trace() {
        Some(cause) => Some(tracing.request("POST", Role::Client, Some(cause), &SystemRandom)),
        None => tracing.exports().then(|| tracing.linked("POST", Role::Client, None, &SystemRandom)),
    }
}

pub(super) fn parse_url(text: &str) -> Result<Uri, &'static str> {
    let url = text.parse().ok().filter(|_| outgoing::is_address(text));
    url.ok_or("must be an http:// or https:// address without a user; credentials go into `authorization`")
}

pub(super) fn parse_authorization(text: &str) -> Result<HeaderValue, &'static str> {
    let wrong = "must be the value of an Authorization header, such as `Bearer TOKEN`";
    // A receiver may quote the token without its scheme.
    Secret::new(text.rsplit(' ').next().unwrap_or(text));
    let mut value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| wrong)?;
    value.set_sensitive(true);
    Ok(value)
}

fn judge(response: Response<Option<Bytes>>, accept: &[u16], now: jiff::Timestamp) -> Attempt {
    let (head, body) = response.into_parts();
    let said = format!("the webhook has answered {}", head.status);
    match head.status.as_u16() {
        status if head.status.is_success() || accept.contains(&status) => Attempt::Delivered { status, body },
        400 | 413 | 422 => {
            // Redaction comes first, because it would miss a secret that the cut has halved.
            let text = crate::driver::redact(&String::from_utf8_lossy(&body.unwrap_or_default()));
            Attempt::Refused(format!("{said}: {}", &text[..text.floor_char_boundary(EXCERPT_BYTES)]))
        }
        410 => Attempt::Gone,
        status => {
            let hint =
                if (300..400).contains(&status) { "; redirects are not followed, so correct the address" } else { "" };
            let asked = outgoing::retry_after(&head.headers, now.as_microsecond().try_into().unwrap_or(0));
            Attempt::Failed { cause: said + hint, retry_after: asked.unwrap_or_default().min(RETRY_AFTER_MAX) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(status: u16, retry_after: &str) -> Attempt {
        let response = Response::builder().status(status).header("retry-after", retry_after).body(None).unwrap();
        judge(response, &[402], "2026-01-31T12:00:00Z".parse().unwrap())
    }

    #[test]
    fn only_faults_of_the_record_are_refusals() {
        for status in 200..600 {
            let is_expected = match judged(status, "") {
                Attempt::Delivered { .. } => status < 300 || status == 402,
                Attempt::Refused(_) => [400, 413, 422].contains(&status),
                Attempt::Gone => status == 410,
                Attempt::Failed { .. } => status >= 300 && ![400, 402, 410, 413, 422].contains(&status),
            };
            assert!(is_expected, "{status}");
        }
    }

    #[test]
    fn retry_after_is_obeyed_up_to_five_minutes() {
        let dates = [("Sat, 31 Jan 2026 12:00:09 GMT", 9), ("Sat, 31 Jan 2026 11:00:00 GMT", 0)];
        for (header, seconds) in [("7", 7), ("86400", 300), ("soon", 0)].into_iter().chain(dates) {
            let Attempt::Failed { retry_after, .. } = judged(429, header) else { panic!("429 is an outage") };
            assert_eq!(retry_after.as_secs(), seconds, "{header}");
        }
    }
}
