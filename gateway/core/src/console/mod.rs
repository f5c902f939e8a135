//! The console on the admin port: its pages, and the calls that they make below `/console/api`. `access` decides who may make
//! which call. Entities are served by the code of the public port, under the roles of `[auth]`, so the console adds no way to
//! read or change a state or a history.
//!
//! The pages never turn text into markup, and keep credentials only in memory.

mod access;
pub(crate) mod activity;
mod capacity;
mod elements;
mod files;
mod messages;
mod overview;
mod pending;
mod placement;
pub(crate) mod runbooks;
mod view_as;

use std::sync::Arc;

use berth_shared::auth::{AUDIT, About, Role, Target};
use berth_shared::net::admin_port::audit;
use berth_shared::net::http_port::origin::Origins;
use berth_shared::problem::Code;
use berth_shared::telemetry::Traceparent;
use berth_shared::views::release_view::Proposal;
use berth_shared::views::trial_view::Progress;
use berth_shared::views::undeletion_view;
use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response, Uri};
use hyper::body::Incoming;
use serde::Serialize;
use serde_json::json;

pub(crate) use self::access::{Access, has_loopback_host};
pub(crate) use self::overview::Overview;

use self::access::Right;
use crate::api::path::decode;
use crate::api::{Api, Body, batch, json_response, redirect};
use crate::deployments::{self, Deployments};
use crate::forward::catalog::{Asked, Subject};
use crate::local_nodes;
use crate::nodes::Connections;
use crate::operations::body::collect;
use crate::operations::credential::Credential;
use crate::operations::parse::{check_kind, entity_key};
use crate::operations::problem::Problem;
use crate::operations::{DEADLINE_DEFAULT, guard};

/// Path of the console's page.
pub(crate) const PATH: &str = "/console/";
/// Prefix of the console's calls.
const API: &str = "/console/api";
/// Limit on the progress of a trial, which has a few ids for each shard.
const TRIAL_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The policy of `/docs`, with images. Trusted Types without any policy make the browser refuse all text that is inserted as HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

#[derive(Debug)]
pub(crate) struct Console {
    pub(crate) api: Arc<Api<Connections>>,
    pub(crate) access: Access,
    pub(crate) overview: Overview,
    pub(crate) deployments: Arc<Deployments>,
    pub(crate) local_nodes: local_nodes::Link,
}

/// Returns whether a path of the admin port belongs to the console.
pub(crate) fn is_asked(path: &str) -> bool {
    matches!(path, "/" | "/console") || path.starts_with(PATH)
}

impl Console {
    pub(crate) async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let (uri, (parts, body)) = (request.uri().clone(), request.into_parts());
        let is_ambiguous = guard::check_framing(&parts).is_err();
        let mut response = self.serve(parts, body).await.unwrap_or_else(|problem| {
            let trace_id = Traceparent::start(&*self.api.operations.seams.random).trace_id();
            problem.log(trace_id);
            problem.into_response(uri.path(), trace_id)
        });
        let headers = response.headers_mut();
        let caching = if uri.path().starts_with(API) { "no-store" } else { "no-cache" };
        for (name, value) in [
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::REFERRER_POLICY, "no-referrer"),
            (header::CACHE_CONTROL, caching),
            (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        if is_ambiguous {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    async fn serve(&self, parts: Parts, body: Incoming) -> Result<Response<Body>, Problem> {
        guard::check_framing(&parts)?;
        guard::check_host(&parts)?;
        let path = parts.uri.path();
        let Some(call) = path.strip_prefix(API).filter(|call| call.starts_with('/')) else {
            check_read(&parts)?;
            return path.strip_prefix(PATH).map_or_else(|| Ok(redirect("console/")), files::answer);
        };
        if Origins::new(&[]).refuse(&parts) {
            self.access.admin.note_foreign_page(&guard::about(&parts));
            let why = "only the console's own page may make changes through it; nothing was done";
            return Err(Problem::out_of_scope(why.to_owned()));
        }
        if call.starts_with("/v1/") {
            return self.entities(parts, body).await;
        }
        if let Some(id) = call.strip_prefix("/messages/") {
            return self.settle(id, &parts).await;
        }
        if let Some(entity) = call.strip_prefix("/undelete/") {
            return self.undelete(entity, &parts).await;
        }
        if let Some(number) = call.strip_prefix("/rollback/") {
            return self.roll_back(number, &parts, body).await;
        }
        if let Some(path) = call.strip_prefix("/local/nodes") {
            return self.change_nodes(path, &parts).await;
        }
        check_read(&parts)?;
        self.read(call, &parts).await
    }

    /// Answers a call that changes nothing.
    async fn read(&self, call: &str, parts: &Parts) -> Result<Response<Body>, Problem> {
        if let Some(entity) = call.strip_prefix("/placement/") {
            return self.placement(entity, parts).await;
        }
        if let Some(entity) = call.strip_prefix("/pending/") {
            return self.pending(entity, parts).await;
        }
        match call {
            "/access" => Ok(json(&self.access.describe(parts).await)),
            "/overview" => {
                self.access.require(Right::Cluster, parts).await?;
                Ok(json_response(self.overview.json().await))
            }
            "/capacity" => {
                self.access.require(Right::Cluster, parts).await?;
                Ok(json(&capacity::survey(self.connections(), &self.api.operations.seams).await))
            }
            "/calls" => {
                let operator = self.access.require(Right::Cluster, parts).await?;
                let is_admin = self.access.allows(Right::Messages, &operator);
                Ok(json(&crate::calls::survey(self.connections(), &self.api.operations.seams, is_admin).await))
            }
            "/deployment" => {
                let operator = self.access.require(Right::Cluster, parts).await?;
                let view = self.deployments.view().await;
                Ok(json(&if self.access.allows(Right::Messages, &operator) { view } else { view.without_errors() }))
            }
            "/deployments" => {
                self.access.require(Right::Cluster, parts).await?;
                Ok(json(&self.deployments.history().await?))
            }
            "/failures" => {
                self.access.require(Right::Messages, parts).await?;
                Ok(json(&self.api.operations.metrics.failed_commands.lists()))
            }
            "/activity" => {
                self.access.require(Right::Messages, parts).await?;
                Ok(json(&activity::survey(self.connections(), &self.api.operations.seams, parts.uri.query()).await?))
            }
            "/scripts" => {
                self.access.require(Right::Cluster, parts).await?;
                let nodes = self.deployments.scripts().await;
                Ok(json(&json!({ "nodes": nodes })))
            }
            "/messages" => {
                let operator = self.access.require(Right::Cluster, parts).await?;
                let is_listed = self.access.allows(Right::Messages, &operator);
                Ok(json(&messages::survey(self.connections(), &self.api.operations.seams, is_listed).await))
            }
            _ => self.indexes(call.strip_prefix("/indexes/").ok_or_else(unknown_path)?, parts).await,
        }
    }

    /// Passes a call to the API of the public port, with the second credential in place of the first.
    async fn entities(&self, mut parts: Parts, body: Incoming) -> Result<Response<Body>, Problem> {
        let operator = self.access.require(Right::Entities, &parts).await?;
        // The API checks a credential that is there. For a missing one, it would name the wrong header.
        if !parts.headers.contains_key(access::SECOND_CREDENTIAL) {
            self.access.client(&parts).await?;
        }
        let target = parts.uri.path_and_query().and_then(|target| target.as_str().strip_prefix(API));
        let mut uri = parts.uri.clone().into_parts();
        uri.path_and_query = target.and_then(|target| target.parse().ok());
        let uri = Uri::from_parts(uri).map_err(|_| unknown_path())?;
        // The audit log would not name its items.
        if batch::is_asked(uri.path()) {
            return Err(Problem::new(Code::NotFound, "the console takes no batches; send them to the public port"));
        }
        if !parts.method.is_safe() && !matches!(uri.path(), "/v1/watch" | "/v1/feed") {
            audit(&operator, &parts);
        }
        // Event streams end when this credential lapses.
        let credential = Credential::of(&self.access.admin, &parts, &operator);
        parts.extensions.insert(credential);
        parts.uri = uri;
        if parts.headers.contains_key(view_as::HEADER) {
            let user = view_as::apply(&self.access.client(&parts).await?, &mut parts)?;
            let About { path, from, .. } = guard::about(&parts);
            tracing::info!(target: AUDIT, principal = &*operator.name, user, path, from, "viewed as an end user");
        }
        access::use_second_credential(&mut parts.headers);
        let mut response = Box::pin(self.api.answer(Request::from_parts(parts, body))).await;
        // It would lead to a path of the public port.
        response.headers_mut().remove(header::LINK);
        Ok(response)
    }

    /// Retries or drops a parked message.
    async fn settle(&self, id: &str, parts: &Parts) -> Result<Response<Body>, Problem> {
        if !matches!(parts.method, Method::POST | Method::DELETE) {
            return Err(Problem::method_not_allowed(
                "POST, DELETE",
                "a message is retried with POST, and dropped with DELETE",
            ));
        }
        audit(&self.access.require(Right::Messages, parts).await?, parts);
        messages::settle(self.connections(), &self.api.operations.seams, id, parts.method == Method::DELETE).await
    }

    /// Undeletes the entity `{kind}/{id}`. A `GET` only tells what returns. The query may have the `version` and the `after`
    /// of an [`undeletion_view::Ask`].
    async fn undelete(&self, entity: &str, parts: &Parts) -> Result<Response<Body>, Problem> {
        if !matches!(parts.method, Method::GET | Method::POST) {
            return Err(Problem::method_not_allowed("GET, POST", "an entity is undeleted with POST"));
        }
        let (operator, confirm) = (self.access.require(Right::Messages, parts).await?, parts.method == Method::POST);
        if confirm {
            audit(&operator, parts);
        }

        let query = parts.uri.query().unwrap_or_default();
        let parameter = |name: &'static str| query.split('&').find_map(|pair| pair.strip_prefix(name));
        let version = parameter("version=").map(str::parse::<u64>).transpose();
        let version = version.map_err(|_| Problem::invalid("version must be that of the entity's tombstone"))?;
        let after = parameter("after=").map(decode).transpose()?.as_deref().map(str::to_owned);

        let ask = undeletion_view::Ask { entity: decode(entity)?.to_string(), confirm, version, after };
        let view = crate::undeletion::ask(self.connections(), &self.api.operations.seams, ask, &operator.name);
        Ok(json(&Box::pin(view).await?))
    }

    /// A `GET` only tells what would change, and so does `dryRun` in the query. Each `accept` there consents to one of those
    /// changes. With `trial=all`, a round that leaves entities untried is answered with a `trial`, which is the next call's body.
    async fn roll_back(&self, number: &str, parts: &Parts, mut body: Incoming) -> Result<Response<Body>, Problem> {
        if !matches!(parts.method, Method::GET | Method::POST) {
            return Err(Problem::method_not_allowed("GET, POST", "a deployment is brought back with POST"));
        }
        let operator = self.access.require(Right::Messages, parts).await?;
        let pairs: Vec<_> = parts.uri.query().unwrap_or_default().split('&').collect();
        let dry_run = parts.method == Method::GET || pairs.contains(&"dryRun=true");
        if !dry_run {
            audit(&operator, parts);
        }

        let mut proposal = Proposal { dry_run, ..Proposal::default() };
        for name in pairs.iter().filter_map(|pair| pair.strip_prefix("accept=")) {
            proposal.accept.push(decode(name)?.to_string());
        }
        let mut progress = None;
        if pairs.contains(&"trial=all") {
            let read = serde_json::from_slice::<Option<Progress>>(&collect(&mut body, TRIAL_BYTES_MAX).await?);
            let invalid = |_| Problem::invalid("the body must be null, or the member trial of the last answer");
            progress = Some(read.map_err(invalid)?.unwrap_or_default());
        }

        let rollback = self.deployments.roll_back(deployments::number(number)?, proposal, &operator.name, progress);
        Ok(match Box::pin(rollback).await? {
            Ok(view) => json(&view),
            Err(progress) => json(&json!({ "trial": progress })),
        })
    }

    /// Adds, drains, kills or starts a node of a one-process cluster.
    async fn change_nodes(&self, path: &str, parts: &Parts) -> Result<Response<Body>, Problem> {
        let nodes = self.local_nodes.get().ok_or_else(unknown_path)?;
        if parts.method != Method::POST {
            return Err(Problem::method_not_allowed("POST", "nodes are changed with POST"));
        }
        audit(&self.access.require(Right::Nodes, parts).await?, parts);
        Ok(json(&nodes.change(&parts.method, path).await?))
    }

    /// Shows the shard of the entity `{kind}/{id}`, which follows from its name alone.
    async fn placement(&self, entity: &str, parts: &Parts) -> Result<Response<Body>, Problem> {
        self.access.require(Right::Cluster, parts).await?;
        let (kind, id) = entity.split_once('/').ok_or_else(unknown_path)?;
        Ok(json(&placement::survey(self.connections(), &entity_key(kind, &decode(id)?)?).await?))
    }

    /// Shows the timer, messages and calls of the entity `{kind}/{id}`. The timer follows from its state, so the caller must be
    /// allowed to read that.
    async fn pending(&self, entity: &str, parts: &Parts) -> Result<Response<Body>, Problem> {
        let operations = &self.api.operations;
        self.access.require(Right::Entities, parts).await?;
        let client = self.access.client(parts).await?;
        let (kind, id) = entity.split_once('/').ok_or_else(unknown_path)?;
        let key = entity_key(kind, &decode(id)?)?;
        guard::authorize(&operations.guard, &client, Role::Read, Target::Entity(&key), &guard::about(parts))?;
        let _permit = operations.entrance.admit()?;
        Ok(json(&pending::survey(self.connections(), &operations.seams, &key, &client).await))
    }

    /// Lists the indexes of a kind, from which the console makes its search form.
    async fn indexes(&self, kind: &str, parts: &Parts) -> Result<Response<Body>, Problem> {
        let operations = &self.api.operations;
        self.access.require(Right::Entities, parts).await?;
        let client = self.access.client(parts).await?;
        check_kind(kind)?;
        guard::authorize(&operations.guard, &client, Role::Read, Target::Kind(kind), &guard::about(parts))?;
        let _permit = operations.entrance.admit()?;
        let catalog = operations
            .forward
            .fetch_catalog(
                Subject { name: kind, is_for_users: false },
                Asked::Owners,
                operations.seams.clock.now() + DEADLINE_DEFAULT,
            )
            .await?;
        let indexes = catalog.indexes.iter();
        let indexes =
            indexes.map(|(index, is_ready)| json!({ "fields": index.on, "include": index.with, "ready": is_ready }));
        Ok(json(&json!({ "indexes": indexes.collect::<Vec<_>>() })))
    }

    fn connections(&self) -> &Connections {
        self.api.operations.forward.nodes()
    }
}

fn check_read(parts: &Parts) -> Result<(), Problem> {
    match parts.method {
        Method::GET | Method::HEAD => Ok(()),
        _ => Err(Problem::method_not_allowed("GET, HEAD", "this path supports only GET and HEAD")),
    }
}

fn unknown_path() -> Problem {
    Problem::new(Code::NotFound, "nothing is served at this path; the console is at /console/")
}

fn json(view: &impl Serialize) -> Response<Body> {
    json_response(to_json(view))
}

fn to_json(view: &impl Serialize) -> Bytes {
    // Text, numbers and lists always serialize.
    serde_json::to_vec(view).unwrap_or_default().into()
}
