//! Puts a sequence number on a command, and keeps gateways that would ignore it from running the command. Pure.

use http::{HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::call::Call;
use crate::error::Error;
use crate::problem::Code;
use crate::retry::Failure;

const BERTH_SEQUENCE: HeaderName = HeaderName::from_static("berth-sequence");
const SENDER_BYTES_MAX: usize = 1024;
/// The characters that a sender must not contain, and `%` so that different names stay different.
const ENCODED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b',').add(b';').add(b'%');
/// The beginning of the detail with which all gateways without sequence numbers refuse an unknown parameter.
const UNKNOWN_PARAMETER: &str = "the query has a";

pub(crate) fn header(sender: &str, offset: u64, output: u32) -> Result<HeaderValue, Error> {
    let encoded = utf8_percent_encode(sender, ENCODED).to_string();
    let is_valid = (1..=SENDER_BYTES_MAX).contains(&encoded.len());
    let header = HeaderValue::try_from(format!("{encoded};n={offset}-{output}")).ok().filter(|_| is_valid);
    header.ok_or_else(|| {
        let bytes = encoded.len();
        Error::Invalid(format!(
            "a sender must have 1 to {SENDER_BYTES_MAX} bytes, and this one has {bytes} when encoded"
        ))
    })
}

/// An older gateway ignores the header, and would run every repetition. It refuses the parameter, however.
pub(crate) fn attach(call: &mut Call, header: HeaderValue) {
    call.headers.insert(BERTH_SEQUENCE, header);
    if !std::mem::replace(&mut call.is_sequenced, true) {
        call.parameter("sequenced", "true");
    }
}

/// Turns an older gateway's refusal of the parameter into the temporary refusal that it is, so that another gateway is tried.
pub(crate) fn explain(mut failure: Failure) -> Failure {
    if let Failure::Refused(problem) = &mut failure
        && problem.code == Code::InvalidRequest
        && problem.retry.is_none()
        && problem.detail.starts_with(UNKNOWN_PARAMETER)
    {
        (problem.status, problem.code) = (503, Code::Unavailable);
        "Unavailable".clone_into(&mut problem.title);
        "the gateway is too old for Berth-Sequence; update it. This request was not applied"
            .clone_into(&mut problem.detail);
    }
    failure
}
