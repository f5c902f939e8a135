//! `/readyz` on the public port, for load balancers. It passes no authentication, quota or admission, and counts in no metric.
//! But its connection waits like any other in a flood of new ones. Anybody may ask, so only the admin port tells why a gateway is
//! not ready.

use berth_shared::problem::Code;
use berth_shared::seam::Seams;
use berth_shared::telemetry::Traceparent;
use http::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HeaderValue};
use http::request::Parts;
use http::{Method, Response};

use super::{Body, reads, strip_body};
use crate::operations::guard::check_framing;
use crate::operations::problem::Problem;
use crate::readiness::Readiness;

pub(crate) const PATH: &str = "/readyz";

pub(crate) fn answer(parts: &Parts, readiness: &Readiness, seams: &Seams) -> Response<Body> {
    let mut response = match check(parts, readiness) {
        Ok(()) => {
            let mut response = Response::new(Body::new("ready\n".into()));
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
            response
        }
        Err(problem) => problem.into_response(PATH, Traceparent::start(&*seams.random).trace_id()),
    };

    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if parts.method == Method::HEAD {
        strip_body(&mut response);
    }
    if check_framing(parts).is_err() {
        // The rest of this connection may be a part of the refused request.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn check(parts: &Parts, readiness: &Readiness) -> Result<(), Problem> {
    check_framing(parts)?;
    if !reads(&parts.method) {
        return Err(Problem::method_not_allowed("GET, HEAD", "this path supports only GET, HEAD"));
    }
    readiness.obstacle().map_or(Ok(()), |_| Err(Problem::new(Code::Unavailable, "not ready")))
}
