//! Assembles the document from operations, shared components and kinds. Pure.

use bytes::Bytes;
use serde_json::{Value, json};
use utoipa::openapi::path::PathsBuilder;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::tag::TagBuilder;
use utoipa::openapi::{ComponentsBuilder, InfoBuilder, LicenseBuilder, OpenApiBuilder};

use super::{collection, generators, kind, operation, parameter, response, schema};

const TITLE: &str = "Berth";
const DESCRIPTION: &str = "Each entity, such as `cart/alice`, has a kind and an id. Send it a command to change it, and read its \
state or its history. A command succeeds once its events are on a majority of disks.\n\n\
To retry a command safely, choose an `Idempotency-Key` before the first attempt. If the connection is lost, or an error has \
`\"retry\": true`, send the same request with the same key. It takes effect only once.";
/// Name of the security scheme.
const BEARER: &str = "bearer";

/// Tag of operations that work for any kind.
pub(super) const ENTITIES: &str = "entities";
/// Tag of the operations for replication between clusters.
pub(super) const REPLICATION: &str = "replication";
/// Tag of operations that describe the API.
pub(super) const DESCRIPTIONS: &str = "descriptions";

/// Composes the document from the nodes' description of their kinds.
pub(super) fn compose(kinds: &[u8]) -> serde_json::Result<Bytes> {
    let mut kinds: Vec<kind::Description> = serde_json::from_slice(kinds)?;
    // Viewers keep the order of the tags. Deployed kinds come first, since those in Rust may be the examples.
    kinds.sort_by_key(|kind| (kind.is_system(), kind.language.is_none()));
    let mut schemas = schema::all();
    let mut paths = operation::all();
    let mut tags = vec![
        tag(ENTITIES, "Entities of any kind."),
        tag(
            REPLICATION,
            "Replicated kinds, for `berth-connect replicate`. All but `getReplication` need the role `replicate`.",
        ),
        tag(DESCRIPTIONS, "API descriptions, for people and programs."),
    ];
    for (place, kind) in kinds.iter().enumerate() {
        paths = kind.add_paths(paths);
        kind.add_schemas(&mut schemas);
        let place = if kind.is_system() { tags.len() } else { place };
        tags.insert(place, TagBuilder::new().name(&kind.kind).description(kind.about()).build());
    }
    let document = OpenApiBuilder::new()
        .info(
            InfoBuilder::new()
                .title(TITLE)
                .version(env!("CARGO_PKG_VERSION"))
                .description(Some(DESCRIPTION))
                .license(Some(LicenseBuilder::new().name("Apache-2.0").identifier(Some("Apache-2.0")).build()))
                .build(),
        )
        .tags(Some(tags))
        .paths(paths.build())
        .components(Some(components().build()))
        // The first, empty requirement is for clusters without authentication.
        .security(Some([SecurityRequirement::default(), SecurityRequirement::new::<_, [&str; 0], &str>(BEARER, [])]));
    let mut document = serde_json::to_value(document.build())?;
    document["jsonSchemaDialect"] = json!("https://json-schema.org/draft/2020-12/schema");
    // Schemas are inserted as JSON: schemars, which makes them here and in the nodes, knows more keywords than utoipa's types.
    document["components"]["schemas"] = Value::Object(schemas);
    document["servers"] = json!([{ "url": "/" }]);
    for kind in kinds.iter().filter(|kind| !kind.is_system()) {
        kind.number_commands(&mut document);
        collection::add(kind, &mut document);
    }
    if let Some(root) = kinds.iter().find(|kind| !kind.kind.contains('.')) {
        document["paths"]["/v1/watch"]["post"]["requestBody"]["content"]["application/json"]["example"] =
            json!({ "entities": [{ "kind": root.kind, "id": parameter::ID_EXAMPLE }] });
    }
    generators::adapt(&mut document);
    // Afterwards, because a member of an example might be taken for a schema.
    operation::batch::add_examples(&kinds, &mut document);
    serde_json::to_vec(&document).map(Bytes::from)
}

fn tag(name: &str, description: &str) -> utoipa::openapi::Tag {
    TagBuilder::new().name(name).description(Some(description)).build()
}

fn components() -> ComponentsBuilder {
    let mut components = ComponentsBuilder::new();
    for (name, parameter) in parameter::all() {
        components = components.parameter(name, parameter);
    }
    for (name, response) in response::all() {
        components = components.response(name, response);
    }
    let bearer = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .description(Some("An API key or a JWT, if the cluster requires credentials."));
    components.security_scheme(BEARER, SecurityScheme::Http(bearer.build()))
}

/// A shorthand for files that add operations.
pub(super) type Paths = PathsBuilder;
