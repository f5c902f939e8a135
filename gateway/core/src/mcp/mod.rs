//! Serves kinds as tools of the Model Context Protocol, on the public port and without sessions. This file checks the caller and
//! reads the body. The official SDK then speaks the protocol, and hands the list of tools and their calls to `exchange`.
//!
//! | file | duty |
//! | --- | --- |
//! | `address`, `oauth` | paths, origins, and what a client needs in order to sign in |
//! | `reserve` | keeps a rate limit from ending an agent's run |
//! | `message`, `call` | parse a request and the arguments of a tool |
//! | `catalog`, `tools` | fetch the kinds, and describe them as tools |
//! | `schema`, `bodies` | translate a command's schema for models, and their arguments for the kind |
//! | `commands`, `reads` | run the tools through `operations` |
//! | `output`, `advice` | write results, and tell a model what to do after a refusal |
//!
//! The SDK spawns tasks outside the seams, so the simulation leaves this module out.
//!
//! Arguments are read from the request's bytes, because the SDK rounds long numbers.

mod address;
mod advice;
mod bodies;
mod call;
mod catalog;
mod commands;
mod config;
mod exchange;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod message;
mod oauth;
mod output;
mod reads;
mod reserve;
mod schema;
mod tools;

use std::sync::Arc;

use berth_shared::auth::{Guard, Role, Target};
use berth_shared::net::http_port::host::Hosts;
use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use berth_shared::telemetry::{self, RequestSpan, TraceContext};
use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use tracing::Instrument;

pub(crate) use self::address::{PATH, is_asked};
pub(crate) use self::config::Config;

use self::address::Address;
use self::catalog::Warnings;
use self::exchange::{Exchange, Received};
use self::message::Message;
use self::oauth::OAuth;
use self::reserve::Reserve;
use crate::admission::rate::Quota;
use crate::admission::{Excess, Turn};
use crate::api::{Body, json_response};
use crate::metrics::Route;
use crate::nodes::Connections;
use crate::operations::body::{self, BODY_BYTES_MAX, RequestBody};
use crate::operations::guard::{self, about, check_framing, check_host};
use crate::operations::header::{check_size, trace_context, tracestate};
use crate::operations::problem::Problem;
use crate::operations::{DEADLINE_DEFAULT, Operations};
use crate::outcomes::IfAbandoned;

/// Maximum size of a request: the arguments of a command, and room for the message around them.
const MESSAGE_BYTES_MAX: usize = BODY_BYTES_MAX + 64 * 1024;

/// Serves `/mcp`. Holds no state of any client.
#[derive(Debug)]
pub(crate) struct Mcp {
    operations: Arc<Operations<Connections>>,
    config: Config,
    /// That of the public port, except for the audience of tokens.
    guard: Guard,
    /// `None` if the port takes no tokens.
    oauth: Option<OAuth>,
    origins: Vec<String>,
    hosts: Hosts,
    warnings: Warnings,
    kinds: bodies::Cache,
    reserve: Reserve,
}

/// A refused request, and the scope with which a client may try again.
#[derive(Debug)]
struct Refused {
    problem: Problem,
    scope: Option<String>,
}

impl From<Problem> for Refused {
    fn from(problem: Problem) -> Self {
        Self { problem, scope: None }
    }
}

impl Mcp {
    /// `url` is the address under which clients reach `/mcp`.
    pub(crate) fn new(config: &crate::Config, url: &str, operations: Arc<Operations<Connections>>) -> Self {
        Self {
            guard: operations.guard.for_audience(url),
            oauth: OAuth::new(&config.auth, url, &config.mcp.scopes),
            origins: config.origins(),
            hosts: Hosts::new(&config.allowed_hosts, operations.guard.is_off()),
            config: config.mcp.clone(),
            warnings: Warnings::default(),
            kinds: bodies::Cache::default(),
            reserve: Reserve::new(config.rate_limit.callers_max),
            operations,
        }
    }

    pub(crate) async fn answer(self: Arc<Self>, request: Request<impl RequestBody>) -> Response<Body> {
        let Operations { seams, metrics, rates, .. } = &*self.operations;
        let started = seams.clock.now();
        let (parts, mut body) = request.into_parts();
        let (mut quota, mut turn) = (None, None);
        let step = self.receive(&parts, &mut body, started, &mut quota, &mut turn).await;
        let (trace, traceparent) = self.trace(&parts, step.as_ref().ok().and_then(Step::message));
        let unanswered = IfAbandoned::new(|| metrics.count_unanswered(Route::Mcp, seams.clock.now().since(started)));
        let served = match step {
            Ok(Step::Answered(response)) => Ok((response.status(), response)),
            Ok(Step::Received(received)) => {
                let exchange = Exchange::new(self.clone(), *received, &parts, trace.clone(), traceparent);
                exchange.serve(parts.clone()).instrument(trace.span.clone()).await
            }
            Err(refused) => Err(refused),
        };
        unanswered.finish();
        let (counted, mut response) = served.unwrap_or_else(|Refused { problem, scope }| {
            problem.log(trace.traceparent.trace_id());
            let mut response = problem.into_response(parts.uri.path(), trace.traceparent.trace_id());
            if let Some(oauth) = &self.oauth {
                oauth.complete_challenge(response.headers_mut(), scope.as_deref());
            }
            (response.status(), response)
        });
        if let (Some(rates), Some(quota)) = (rates, quota) {
            rates.show(quota, response.headers_mut());
        }
        if check_framing(&parts).is_err() {
            // The rest of this connection may be a part of the refused request.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        metrics.count_request(Route::Mcp, counted, started, seams.clock.now());
        trace.answered(response.status());
        // A client that sent `Expect: 100-continue` has not sent its body yet, and reading would ask for it.
        if !body.is_end_stream() && !parts.headers.contains_key(header::EXPECT) {
            seams.spawner.timeout(self.operations.body_timeout, body::discard(&mut body)).await;
        }
        response
    }

    /// Checks and admits a request, and reads its message.
    async fn receive(
        &self,
        parts: &Parts,
        body: &mut (impl hyper::body::Body<Data = Bytes> + Unpin),
        now: BootInstant,
        quota: &mut Option<Quota>,
        turn: &mut Option<Turn>,
    ) -> Result<Step, Refused> {
        let operations = &self.operations;
        if operations.entrance.is_saturated(now) && parts.method != Method::OPTIONS {
            *turn = Some(operations.entrance.wait_for_processor(parts, DEADLINE_DEFAULT, Excess::Refused).await?);
        }
        let caller = match (self.check_request(parts), &parts.method) {
            (Ok(Address::Metadata), _) => return Ok(Step::Answered(self.metadata(parts)?)),
            (Ok(_), &Method::OPTIONS) => return Ok(Step::Answered(options())),
            (Ok(_), _) => guard::authenticate(&self.guard, parts).await,
            (Err(problem), _) => Err(problem),
        };
        let (caller, spent) = self.reserve.spend(operations, caller, now);
        *quota = spent;
        let principal = caller?;
        guard::authorize_or_use(&self.guard, &principal, Role::Read, Target::Anything, &about(parts))?;
        let only = match Address::parse(parts.uri.path()) {
            Some(Address::Kinds(kinds)) if kinds.iter().all(|kind| self.config.serves(kind)) => {
                kinds.into_iter().map(str::to_owned).collect()
            }
            Some(Address::All) => Vec::new(),
            _ => return Err(Problem::new(Code::NotFound, address::UNKNOWN).into()),
        };
        if parts.method != Method::POST {
            let detail = "this is the address of an MCP server, which takes only POST; enter it in an MCP client";
            return Err(Problem::method_not_allowed(ALLOW, detail).into());
        }
        // Before the body is read, so that bodies in memory are bounded too.
        let permit = operations.entrance.admit()?;
        let bytes = body::without_mark(&operations.receive(body, MESSAGE_BYTES_MAX, DEADLINE_DEFAULT).await?)?;
        let (message, limited_seconds) = (Message::parse(&bytes), spent.and_then(Quota::exceeded));
        if let (Some(rates), None) = (&operations.rates, limited_seconds)
            && message.method.is_some_and(|method| method != "tools/call")
        {
            self.reserve.take_over(rates, &principal, now);
        }
        Ok(Step::Received(Box::new(Received { bytes, message, principal, only, limited_seconds, permit })))
    }

    /// Checks what does not depend on the caller.
    fn check_request<'a>(&self, parts: &'a Parts) -> Result<Address<'a>, Problem> {
        check_size(&parts.uri, &parts.headers)?;
        check_host(parts)?;
        check_framing(parts)?;
        let problem = match (self.hosts.refuse(parts), address::is_foreign_page(parts, &self.origins)) {
            (true, _) => Problem::foreign_host(),
            (_, true) => Problem::cross_origin(),
            _ => return Address::parse(parts.uri.path()).ok_or_else(|| Problem::new(Code::NotFound, address::UNKNOWN)),
        };
        self.guard.note_foreign_page(&about(parts));
        Err(problem)
    }

    fn metadata(&self, parts: &Parts) -> Result<Response<Body>, Problem> {
        let absent = || Problem::new(Code::NotFound, "this gateway has no identity provider (auth.jwt.issuer)");
        let document: Bytes = self.oauth.as_ref().ok_or_else(absent)?.document();
        match parts.method {
            Method::GET | Method::HEAD => Ok(json_response(document)),
            _ => Err(Problem::method_not_allowed("GET, HEAD", "this path supports only GET and HEAD")),
        }
    }

    /// The span of a request, and the trace context for nodes. That of the message precedes that of the headers, because one
    /// connection may serve several tasks of an agent.
    fn trace(&self, parts: &Parts, message: Option<&Message>) -> (RequestSpan, String) {
        let Operations { tracing, seams, .. } = &*self.operations;
        let state = tracestate(&parts.headers);
        let received = message.and_then(Message::trace_context).or_else(|| trace_context(&parts.headers, &state));
        let method = message.and_then(|message| message.method);
        let name = method.unwrap_or(Route::Mcp.span());
        let trace = tracing.request(name, telemetry::Role::Server, received, &*seams.random);
        trace.asked(parts, Route::Mcp.template());
        if let Some(method) = method {
            trace.tell("mcp.method.name", method.to_owned());
        }
        let parent = trace.traceparent.text();
        let passed_on = TraceContext::text_with(&parent, received.map_or("", |received| received.state)).into_owned();
        (trace, passed_on)
    }
}

/// How far [`Mcp::receive`] has brought a request.
enum Step {
    Answered(Response<Body>),
    Received(Box<Received>),
}

impl Step {
    fn message(&self) -> Option<&Message> {
        if let Self::Received(received) = self { Some(&received.message) } else { None }
    }
}

const ALLOW: &str = "POST, OPTIONS";

fn options() -> Response<Body> {
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(ALLOW));
    response
}
