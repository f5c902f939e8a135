//! Describes a call in its span, by OpenTelemetry's conventions for gRPC servers.

use berth_shared::telemetry::RequestSpan;
use tonic::Code;

use super::method::Method;

/// The codes that are faults of the server.
const FAULTS: [Code; 6] =
    [Code::Unknown, Code::DeadlineExceeded, Code::Unimplemented, Code::Internal, Code::Unavailable, Code::DataLoss];

pub(super) fn describe_call(trace: &RequestSpan, method: Method) {
    if !trace.span.is_disabled() {
        let (name, method) = if method == Method::Other { ("grpc", "_OTHER") } else { (method.span(), method.span()) };
        trace.describe(name.to_owned(), &[("rpc.system.name", "grpc"), ("rpc.method", method)]);
    }
}

pub(super) fn describe_end(trace: &RequestSpan, code: Code) {
    if !trace.span.is_disabled() {
        trace.tell("rpc.response.status_code", name_of(code).to_owned());
        if FAULTS.contains(&code) {
            trace.failed(name_of(code));
        }
    }
}

fn name_of(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
