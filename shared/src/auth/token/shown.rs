//! Chooses the claims of a valid token that kinds may see. A rule takes a claim for a fact, so claims for which the issuer does
//! not vouch are withheld. Pure.

use serde_json::Value;

use super::{Claims, NAME_SEPARATOR, TENANT, claim, text};

/// The claims that OpenID Connect pairs with a flag (Core 1.0, 5.1).
const ADDRESS_CLAIMS: [&str; 2] = ["email", "phone_number"];
/// The claims that identify a token, its user and its application. Entra ID sets them, and no organization chooses their values.
pub(in crate::auth) const IDENTIFYING_CLAIMS: [&str; 9] =
    ["tid", "oid", "sub", "iss", "aud", "azp", "exp", "iat", "nbf"];

/// The organization of a token whose issuer has tenants.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenant<'a> {
    pub(super) id: &'a str,
    pub(super) is_trusted: bool,
}

/// The rest of a path that begins with `{tenantid}~`, which asks for values that begin with their tenant.
pub(in crate::auth) fn strip_tenant(path: &str) -> Option<&str> {
    path.strip_prefix(TENANT)?.strip_prefix(NAME_SEPARATOR)
}

/// The value that kinds see for a path of the setting `claims`.
pub(super) fn find(claims: &Claims, path: &str, tenant: Option<Tenant<'_>>) -> Option<Value> {
    // Anybody can found an organization, and decide what its tokens say.
    match (tenant, strip_tenant(path)) {
        (Some(tenant), Some(path)) => qualified(&find_verified(claims, path)?, tenant.id),
        (Some(tenant), None) if !tenant.is_trusted && !IDENTIFYING_CLAIMS.contains(&path) => None,
        _ => find_verified(claims, path),
    }
}

/// Puts the tenant before a text, or before each text of an array. Other values cannot be told apart by tenant.
fn qualified(value: &Value, tenant: &str) -> Option<Value> {
    let qualify = |value: &Value| Some(Value::String(format!("{tenant}{NAME_SEPARATOR}{}", value.as_str()?)));
    match value {
        Value::Array(elements) => Some(Value::Array(elements.iter().filter_map(qualify).collect())),
        value => qualify(value),
    }
}

fn find_verified(claims: &Claims, path: &str) -> Option<Value> {
    // Kinds see it with a fraction, however the token writes it.
    if path == "exp" {
        return claims.get(path)?.as_f64().map(Value::from);
    }

    let value = claim(claims, path)?;
    let is_withheld =
        is_unverified(claims, path) || value.as_str().is_some_and(|text| repeats_unverified(claims, text));
    (!is_withheld).then(|| value.clone())
}

/// True if the claim has a flag that is not true. Some providers write flags as texts.
fn is_unverified(claims: &Claims, path: &str) -> bool {
    match claim(claims, &format!("{path}_verified")) {
        None => false,
        Some(Value::String(flag)) => !flag.eq_ignore_ascii_case("true"),
        Some(flag) => flag.as_bool() != Some(true),
    }
}

/// True if `value` is an unverified address of the token, which a provider may also use as the user name.
fn repeats_unverified(claims: &Claims, value: &str) -> bool {
    let is_value = |name: &&str| text(claims, name).is_some_and(|address| address.eq_ignore_ascii_case(value));
    ADDRESS_CLAIMS.into_iter().filter(is_value).any(|name| is_unverified(claims, name))
}
