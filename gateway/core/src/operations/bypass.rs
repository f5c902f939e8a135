//! Keeps the roles that everybody has from bypassing access rules, by telling the guard which kinds have rules. Only `write` and
//! `audit` for anonymous callers still bypass them, and those cause a warning.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::auth::{self, Grants, Guard, KindsWithRules, Role, Target};
use berth_shared::seam::Spawner;

use super::{DEADLINE_DEFAULT, kinds};
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;

/// Time between two requests for the kinds with rules. It bounds how late a deployment through another gateway counts here.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two checks for the warning.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Starts the tasks that the settings need. They end with the forwarder. Call it before the port serves.
pub(crate) fn prevent_bypasses<N: Nodes>(
    config: &auth::Config,
    guard: &Guard,
    forward: &Arc<Forward<N>>,
    spawner: Spawner,
) {
    if config.depends_on_rules() {
        guard.kinds_with_rules().forget();
        spawner.spawn(follow(guard.kinds_with_rules().clone(), Arc::downgrade(forward), spawner));
    }

    let anonymous = Grants::parse_known(config.anonymous_roles.iter().map(String::as_str), "");
    if !config.is_open() && bypasses(&anonymous, Target::Anything) {
        spawner.spawn(warn(anonymous, Arc::downgrade(forward), spawner));
    }
}

fn bypasses(anonymous: &Grants, target: Target<'_>) -> bool {
    anonymous.allow(Role::Write, target) || anonymous.allow(Role::Audit, target)
}

/// End users see exactly the kinds that have rules.
async fn kinds_with_rules<N: Nodes>(forward: &Forward<N>) -> Option<Vec<String>> {
    kinds::names(forward, Acting::ANY_USER, DEADLINE_DEFAULT).await
}

async fn follow<N: Nodes>(known: KindsWithRules, forward: Weak<Forward<N>>, spawner: Spawner) {
    while let Some(forward) = forward.upgrade() {
        let mut deployments = forward.deployments();
        // A removed kind has lost its rules, and must stay closed. It is asked for last, so that a removal between the two
        // requests leaves no gap.
        if let Some(names) = kinds_with_rules(&forward).await
            && let Some(removed) = kinds::removed_names(&forward, DEADLINE_DEFAULT).await
        {
            known.set(names.into_iter().chain(removed).collect());
        }
        drop(forward);
        _ = spawner.timeout(FOLLOW_INTERVAL, deployments.changed()).await;
    }
}

async fn warn<N: Nodes>(anonymous: Grants, forward: Weak<Forward<N>>, spawner: Spawner) {
    let mut checked = BTreeSet::new();
    while let Some(forward) = forward.upgrade() {
        for kind in kinds_with_rules(&forward).await.unwrap_or_default() {
            if bypasses(&anonymous, Target::Kind(&kind)) && !checked.contains(&kind) {
                tracing::warn!(
                    kind,
                    "auth.anonymous_roles grants write or audit on a kind with access rules. These callers bypass the rules and \
                     see hidden fields; grant use instead"
                );
            }
            checked.insert(kind);
        }
        drop(forward);
        spawner.sleep(WARN_INTERVAL).await;
    }
}
