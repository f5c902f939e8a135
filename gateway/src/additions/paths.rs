//! Divides the paths of the public port between Berth and a program's routes. Pure.
//!
//! axum has no call that lists a router's paths, so they are read from its `Debug` form. If a later version changed that form, a
//! collision would go unreported, but Berth's paths would still be Berth's.

use axum::Router;

/// Berth's paths, each with everything below it.
const OWN: [&str; 6] = ["/v1", "/docs", "/openapi.json", "/mcp", "/readyz", "/.well-known/oauth-protected-resource"];

/// A route that no request could reach.
#[derive(Debug, thiserror::Error)]
pub(super) enum Collision {
    #[error(
        "the route {route} collides with Berth's own, because {own} and all paths below it are Berth's; choose another path"
    )]
    Own { route: String, own: &'static str },
    #[error(
        "the route {route} begins with the path_prefix {prefix}, which is removed before routing; leave it out of the route"
    )]
    Prefix { route: String, prefix: String },
}

/// True if Berth answers this path, whatever routes there are.
pub(super) fn is_own(path: &str) -> bool {
    OWN.iter().any(|own| is_within(path, own))
}

/// A route that only overlaps with Berth's, such as `/{page}`, is no collision. As in axum, the fixed path wins.
pub(super) fn check(routes: &Router, path_prefix: &str) -> Result<(), Collision> {
    let prefix = path_prefix.trim_end_matches('/');
    for route in list(routes) {
        if let Some(own) = OWN.into_iter().find(|own| is_within(&route, own)) {
            return Err(Collision::Own { route, own });
        }
        if !prefix.is_empty() && is_within(&route, prefix) {
            return Err(Collision::Prefix { route, prefix: prefix.to_owned() });
        }
    }
    Ok(())
}

/// True if the program has said nothing about paths without a route.
pub(super) fn lacks_fallback(routes: &Router) -> bool {
    format!("{routes:?}").contains("default_fallback: true")
}

fn is_within(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The paths as the program wrote them, ascending. They stand in entries such as `RouteId(1): "/cart"`.
fn list(routes: &Router) -> Vec<String> {
    let shown = format!("{routes:?}");
    let path = |entry: &str| {
        let quoted = entry.trim_start_matches(|c: char| c.is_ascii_digit()).strip_prefix("): \"")?;
        // axum adds such a wildcard to the path of a nested service or fallback.
        Some(quoted.split('"').next()?.split("{*__private").next()?.to_owned())
    };
    let mut paths: Vec<String> = shown.split("RouteId(").filter_map(path).collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use axum::routing::get;

    use super::*;

    fn at(path: &str) -> Router {
        Router::new().route(path, get(async || ""))
    }

    #[test]
    fn routes_on_our_paths_are_refused() {
        for (routes, named) in [
            (at("/v1/entities/cart/{id}/checkout"), "/v1/entities/cart/{id}/checkout"),
            (at("/cart").merge(at("/readyz")), "/readyz"),
            (Router::new().nest("/v1", at("/cart")), "/v1/cart"),
            (Router::new().nest_service("/docs", at("/")), "/docs"),
            (Router::new().nest("/mcp", Router::new().fallback(async || "")), "/mcp"),
            (at("/shop/cart"), "/shop/cart begins with the path_prefix /shop"),
        ] {
            let error = check(&routes, "/shop/").unwrap_err().to_string();
            assert!(error.starts_with(&format!("the route {named}")), "{error}");
        }
    }

    #[test]
    fn similar_paths_and_wildcards_are_accepted() {
        for path in
            ["/", "/v10", "/docs-old", "/mcp-help", "/shopping", "/{page}", "/{*rest}", "/.well-known/security.txt"]
        {
            assert!(check(&at(path), "/shop").is_ok() && !is_own(path), "{path}");
        }
        assert!(lacks_fallback(&at("/")) && !lacks_fallback(&at("/").fallback(async || "")));
    }
}
