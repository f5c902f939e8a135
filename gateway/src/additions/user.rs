//! A caller whom a layer of the program has identified. Pure.

use berth_shared::auth::{Grants, Principal};
use berth_shared::caller::Claims;
use serde_json::Value;

use super::Refusal;

/// Begins the principal, as `key:` and `jwt:` do for other credentials.
const SCHEME: &str = "user:";
/// The same as for the subject of a token.
const NAME_BYTES_MAX: usize = 255;

/// The caller of a request, as a layer has identified it, for example by a session cookie. A layer inserts it into the request's
/// extensions. It then takes the place of a credential for REST, for sockets and for a [`Caller`](super::Caller), but not for gRPC
/// and MCP. Kinds see the principal `user:NAME`.
///
/// The functions fail only for a mistake of the program. They log it, and their [`Refusal`] has the status 500.
#[derive(Clone, Debug)]
pub struct User(pub(super) Principal);

impl User {
    /// A user with the role `use`, who may do what the kinds' access rules allow. The name has 1 to 255 bytes. Events store it and logs
    /// show it, so it must not be the session's secret.
    pub fn new(name: &str) -> Result<Self, Refusal> {
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(Refusal::mistake(&format!("a user's name has {} bytes, and needs 1 to 255", name.len())));
        }
        Self(Principal::new(format!("{SCHEME}{name}"), Grants::default())).with_roles(["use"])
    }

    /// Replaces the roles. They are written as for an API key, such as `use`, `read:product` or `write:cart:{name}`.
    pub fn with_roles<'a>(self, roles: impl IntoIterator<Item = &'a str>) -> Result<Self, Refusal> {
        let grants = Grants::parse(roles, self.name()).map_err(|error| Refusal::mistake(&error))?;
        Ok(Self(Principal { claims: self.0.claims, ..Principal::new(self.0.name, grants) }))
    }

    /// Replaces the claims that kinds and their access rules see with the members of a JSON object.
    pub fn with_claims(self, claims: Value) -> Result<Self, Refusal> {
        let Value::Object(claims) = claims else {
            return Err(Refusal::mistake(&"a user's claims must be a JSON object"));
        };
        let claims = Claims::new(claims).map_err(|error| Refusal::mistake(&error))?;
        Ok(Self(Principal { claims, ..self.0 }))
    }

    fn name(&self) -> &str {
        &self.0.name[SCHEME.len()..]
    }
}
