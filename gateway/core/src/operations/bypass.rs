//! Warns operators of roles that every user has, and that make a kind's access rules pointless.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::auth::{self, Grants, Role, Target};
use berth_shared::seam::Spawner;

use super::{DEADLINE_DEFAULT, kinds};
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;

/// Time between two checks. A deployment may add rules to a kind while the gateway runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Starts the checks, if one of the settings grants `read` or `write`. They end with the forwarder.
pub(crate) fn warn_of_bypasses<N: Nodes>(config: &auth::Config, forward: &Arc<Forward<N>>, spawner: Spawner) {
    let parse = |roles: &[String]| Grants::parse_known(roles.iter().map(String::as_str), "name");
    let mut granted = vec![("auth.anonymous_roles".to_owned(), parse(&config.anonymous_roles))];
    for (name, jwt) in config.jwt.each_issuer() {
        let table = name.map_or_else(|| "auth.jwt".to_owned(), |name| format!("auth.jwt.issuers.{name}"));
        granted.push((format!("{table}.default_roles"), parse(&jwt.default_roles)));
    }
    if !config.is_open() && granted.iter().any(|(_, grants)| grants.allow(Role::Read, Target::Anything)) {
        spawner.spawn(check(granted, Arc::downgrade(forward), spawner));
    }
}

async fn check<N: Nodes>(granted: Vec<(String, Grants)>, forward: Weak<Forward<N>>, spawner: Spawner) {
    let mut checked = BTreeSet::new();
    while let Some(forward) = forward.upgrade() {
        // End users see only the kinds that have rules.
        for kind in kinds::names(&forward, Acting::ANY_USER, DEADLINE_DEFAULT).await.unwrap_or_default() {
            let bypassing = granted.iter().filter(|(_, grants)| grants.allow(Role::Read, Target::Kind(&kind)));
            for (setting, _) in bypassing.filter(|_| !checked.contains(&kind)) {
                tracing::warn!(
                    kind,
                    "{setting} grants read or write on a kind with access rules. These callers bypass the rules and see hidden \
                     fields; grant use instead"
                );
            }
            checked.insert(kind);
        }
        drop(forward);
        spawner.sleep(CHECK_INTERVAL).await;
    }
}
