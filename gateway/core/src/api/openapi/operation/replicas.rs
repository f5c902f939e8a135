//! `/v1/replicas`: the operations with which clusters exchange replicated kinds. Pure.
#![expect(dead_code, reason = "these types are never made; they describe what is read and written elsewhere")]

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value};
use utoipa::openapi::path::{HttpMethod, OperationBuilder, Parameter, PathItem};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::SchemaFormat;
use utoipa::openapi::{ContentBuilder, Object, Ref, Required};

use super::super::document::{Paths, REPLICATION};
use super::super::parameter::{self, in_query, text};
use super::super::response;
use super::get;
use crate::operations::replication::BATCH_MAX;

/// What a connector compares in every round.
#[derive(JsonSchema)]
struct ReplicaOverview {
    /// The cluster's id.
    cluster: String,
    /// Changes whenever the cluster may have lost writes: with each recovery, restore and new cluster.
    lineage: String,
    /// The replicated kinds that the caller may replicate.
    kinds: Vec<String>,
}

/// A page of the entities of a replicated kind, deleted ones included.
#[derive(JsonSchema)]
struct ReplicaIds {
    cluster: String,
    ids: Vec<String>,
    /// The `cursor` of the next page; null on the last one.
    next: Option<String>,
}

/// An entity's generation, version vector, fields and sums. Pass it on unchanged.
#[derive(JsonSchema)]
struct Replica(Map<String, Value>);

/// The effect of a merge.
#[derive(JsonSchema)]
struct ReplicaMerged {
    /// False if the replica had no news, so that nothing was written.
    changed: bool,
    /// True if both sides had the same version vector and different fields, which shows that a region has lost writes unnoticed.
    diverged: bool,
}

/// The entities whose replicas are read.
#[derive(JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReplicaReads {
    #[schemars(length(min = 1, max = BATCH_MAX), inner(length(min = 1)))]
    ids: Vec<String>,
}

/// The replicas to merge.
#[derive(JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReplicaMerges {
    #[schemars(length(min = 1, max = BATCH_MAX))]
    replicas: Vec<ReplicaMerge>,
}

/// A replica with its entity.
#[derive(JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReplicaMerge {
    #[schemars(length(min = 1))]
    id: String,
    state: Replica,
}

/// The results of a batch, in the order of the request.
#[derive(JsonSchema)]
struct ReplicaResults {
    cluster: String,
    results: Vec<ReplicaResult>,
}

/// The result for one entity: `state` after a read, `changed` and `diverged` after a merge, or a problem's `code` and `detail`.
#[derive(JsonSchema)]
struct ReplicaResult {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Replica>,
    #[serde(skip_serializing_if = "Option::is_none")]
    changed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    diverged: Option<bool>,
    /// Send the entity again after `overloaded`, `unavailable` or `unknown-outcome`.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<String>,
}

pub(super) fn add(paths: Paths) -> Paths {
    let overview = described("getReplication", "The cluster's id, lineage and replicated kinds", "ReplicaOverview");
    let of_kind = |id, summary, schema| {
        response::refused(described(id, summary, schema).parameter_ref(parameter::kind()), &response::READ)
    };
    let list = of_kind("listReplicas", "Lists a replicated kind, with deleted entities", "ReplicaIds")
        .parameter_ref(parameter::limit())
        .parameter(in_query("cursor", "The value of `next` from the previous page.", cursor()));
    let read_many = of_kind("readReplicas", "Reads up to 256 replicas", "ReplicaResults")
        .description(Some("The results end early once they pass 1 MiB; ask again for the rest. It changes nothing."))
        .parameter(consistency());
    let merge_many = of_kind("mergeReplicas", "Merges up to 256 replicas", "ReplicaResults")
        .description(Some("The body may have 4 MiB. Each replica is merged or refused by itself."));
    let read = of_kind("getReplica", "Reads an entity's replica, also if it is deleted", "Replica")
        .parameter_ref(parameter::id())
        .parameter(consistency());
    let merge = of_kind("mergeReplica", "Merges another cluster's replica", "ReplicaMerged")
        .description(Some("It may delete or erase the entity. Repeating it is harmless, and needs no idempotency key."))
        .parameter_ref(parameter::id());
    paths
        .path("/v1/replicas", get(response::refused(overview, &[])))
        .path("/v1/replicas/{kind}", get(list))
        .path("/v1/replicas/{kind}", with_body(HttpMethod::Post, read_many, "ReplicaReads"))
        .path("/v1/replicas/{kind}", with_body(HttpMethod::Patch, merge_many, "ReplicaMerges"))
        .path("/v1/replicas/{kind}/{id}", get(read))
        .path("/v1/replicas/{kind}/{id}", with_body(HttpMethod::Put, response::refused(merge, &[504]), "Replica"))
}

pub(in crate::api::openapi) fn add_schemas(generator: &mut SchemaGenerator) {
    generator.subschema_for::<ReplicaOverview>();
    generator.subschema_for::<ReplicaIds>();
    generator.subschema_for::<ReplicaMerged>();
    generator.subschema_for::<ReplicaReads>();
    generator.subschema_for::<ReplicaMerges>();
    generator.subschema_for::<ReplicaResults>();
}

fn described(id: &str, summary: &str, schema: &str) -> OperationBuilder {
    let operation = OperationBuilder::new()
        .tag(REPLICATION)
        .operation_id(Some(id))
        .summary(Some(summary))
        .parameter_ref(parameter::prefer_wait())
        .response("200", response::json("The result.", schema));
    parameter::common().into_iter().fold(operation, OperationBuilder::parameter_ref)
}

fn with_body(method: HttpMethod, operation: OperationBuilder, schema: &str) -> PathItem {
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name(schema))).build();
    let body = RequestBodyBuilder::new().required(Some(Required::True)).content("application/json", content);
    PathItem::new(method, response::refused(operation.request_body(Some(body.build())), &response::BODY))
}

fn cursor() -> Object {
    text().format(Some(SchemaFormat::Custom("berth-cursor".into()))).build()
}

fn consistency() -> Parameter {
    let levels = text().enum_values(Some(["linearizable", "strict", "stale"])).build();
    in_query("consistency", "By default the owner answers. A `stale` replica may be older than the feed.", levels)
}
