//! Lets an admin see a list of entities as an end user would. The request stays the admin's, with the admin's credential and rate
//! limit; only the caller that the kinds' rules see is replaced.

use berth_shared::auth::{Grants, Principal, Role, Target};
use berth_shared::caller::Claims;
use http::Method;
use http::header::{ACCEPT, HeaderName};
use http::request::Parts;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::api::Identity;
use crate::api::path::{Resource, decode};
use crate::operations::problem::Problem;

/// Carries a [`User`] as percent-encoded JSON.
pub(super) const HEADER: HeaderName = HeaderName::from_static("berth-view-as");

const FORM: &str =
    r#"Berth-View-As must be percent-encoded JSON such as {"name":"jwt:alice","claims":{"plan":"gold"}}"#;
const NAME_BYTES_MAX: usize = 512;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct User {
    name: String,
    #[serde(default)]
    claims: Map<String, Value>,
}

/// Only an admin of the public port may name a user, because the user may see what a lesser role does not.
pub(super) fn is_allowed(client: &Principal) -> bool {
    client.grants.allow(Role::Admin, Target::Everything)
}

/// Makes a request of `client` to the public port's API one of the user that it names. Returns the user's name.
pub(super) fn apply(client: &Principal, parts: &mut Parts) -> Result<String, Problem> {
    if !is_allowed(client) {
        return Err(Problem::out_of_scope(
            "viewing as a user needs a credential of [auth] with the role admin".to_owned(),
        ));
    }
    if parts.method != Method::GET || !matches!(Resource::parse(parts.uri.path())?, Resource::Listing(_)) {
        return Err(Problem::out_of_scope(
            "only listings and queries can be viewed as a user; nothing was done".to_owned(),
        ));
    }
    let json = decode(parts.headers.get(HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default())?;
    let User { name, claims } = serde_json::from_str(&json).map_err(|_| Problem::invalid(FORM))?;
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(Problem::invalid(format!(
            "a user's name must have 1 to {NAME_BYTES_MAX} bytes and no control characters"
        )));
    }
    let claims = Claims::new(claims).map_err(|error| Problem::invalid(error.to_string()))?;
    parts
        .extensions
        .insert(Identity::ViewAs(Principal { claims, ..Principal::new(&*name, Grants::parse_known(["use"], "")) }));
    // A live query would use up one of the user's streams.
    parts.headers.remove(ACCEPT);
    Ok(name)
}
