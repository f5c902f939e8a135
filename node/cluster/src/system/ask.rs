//! Sends commands to the system shard's entities, from the node that leads its group.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::RequestId;
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::{KeyOrigin, Precondition, Response};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use serde::Serialize;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_128;

use super::{Error, Founding, Settings, plan_key};
use crate::bootstrap::InitRecord;
use crate::plan::Plan;
use berth_node_entity::Registry;
use berth_node_shard::executor::Mailbox;
use berth_node_shard::executor::command::{Action, Ahead, Answer, Command};
use berth_node_shard::group::Group;
use berth_node_storage::record::{Fingerprint, RequestKey, Scope};

/// Time limit for one attempt.
const ATTEMPT_MAX: TimeLimit = TimeLimit::from_secs(5).plus_trips(3);
/// Pause between attempts to make the first plan.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Bodies of the commands, as JSON.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Body<'a> {
    Initialise {
        record: &'a InitRecord,
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        settings: &'a [Option<Settings>],
    },
    Adopt {
        plan: &'a Plan,
        reason: &'a str,
    },
    Restore {
        plan: &'a Plan,
    },
    Record {
        timelines: &'a super::Timelines,
    },
    Raise {
        version: u16,
    },
    Replace {
        before: &'a str,
        issuer: &'a str,
    },
}

/// Makes the first plan from the founding record, while this node leads the system shard and there is no plan. Ends once there
/// is one, or with `shutdown`.
pub async fn initialise(
    founding: Founding,
    group: Arc<dyn Group>,
    mailbox: Mailbox,
    registry: Arc<Registry>,
    mut plan: watch::Receiver<Option<Arc<Plan>>>,
    seams: Seams,
    shutdown: CancellationToken,
) {
    let mut leading = group.leading();
    let try_again_and_again = async {
        loop {
            let is_to_ask = tokio::select! {
                biased;
                _ = plan.wait_for(Option::is_some) => false,
                leads = leading.wait_for(Option::is_some) => leads.is_ok(),
            };
            if !is_to_ask {
                return;
            }
            // Runs to its end: the plan is known before its command is answered, and only the answer says who has made it.
            begin(&founding, &mailbox, &registry, &seams).await;
            seams.spawner.sleep(RETRY_PAUSE).await;
        }
    };
    shutdown.run_until_cancelled(try_again_and_again).await;
}

pub(super) async fn begin(founding: &Founding, mailbox: &Mailbox, registry: &Registry, seams: &Seams) {
    let (record, settings) = (&founding.record, founding.settings(seams).await);
    let idempotency_key = format!("initialise-{}", record.cluster);
    let body = Body::Initialise { record, settings: &settings };
    let Ok(key) = plan_key() else { return };
    if let Err(why) = ask(key, "initialise", &body, |_| idempotency_key, mailbox, registry, seams).await {
        tracing::debug!("first plan not made by this node: {why}");
        return;
    }
    tracing::info!(cluster = %record.cluster, "first plan adopted");
    let (nodes, wanted) = (record.members.len(), record.replicas);
    if nodes < usize::from(wanted) {
        tracing::warn!(
            "every shard has {nodes} instead of {wanted} copies (cluster.replicas), because the cluster began with too few \
             nodes"
        );
    }
}

/// Puts `plan` in force for `reason`, if this node leads the system shard and the plan is the next one. Idempotent: the same
/// plan and reason have the same outcome.
pub async fn adopt(
    plan: &Plan,
    reason: &str,
    mailbox: &Mailbox,
    registry: &Registry,
    seams: &Seams,
) -> Result<(), Error> {
    let key = |body: &[u8]| format!("adopt-{}-{:032x}", plan.epoch, xxh3_128(body));
    ask(plan_key()?, "adopt", &Body::Adopt { plan, reason }, key, mailbox, registry, seams).await
}

/// Restores `plan`, if this node leads the system shard and the plan is later than the one in force.
pub async fn restore(plan: &Plan, mailbox: &Mailbox, registry: &Registry, seams: &Seams) -> Result<(), Error> {
    let key = |body: &[u8]| format!("restore-{}-{:032x}", plan.epoch, xxh3_128(body));
    ask(plan_key()?, "restore", &Body::Restore { plan }, key, mailbox, registry, seams).await
}

/// Sends one command, and waits for its outcome.
pub(super) async fn ask(
    key: EntityKey,
    name: &str,
    body: &Body<'_>,
    idempotency_key: impl FnOnce(&[u8]) -> String,
    mailbox: &Mailbox,
    registry: &Registry,
    seams: &Seams,
) -> Result<(), Error> {
    let unwritable = |why: String| Error::Unwritable(why);
    let kind = registry.get(key.kind()).ok_or_else(|| unwritable("there are other kinds".to_owned()))?.clone();
    let body = serde_json::to_vec(body).map_err(|error| unwritable(error.to_string()))?;
    let (sender, answered) = oneshot::channel();
    let answer = Answer::new(move |response| {
        let outcome = match response {
            Response::Executed(_) => Ok(()),
            Response::Refused(refusal) => Err(Error::Refused(refusal.detail.to_owned())),
            _ => Err(Error::Refused("this node does not lead the system shard".to_owned())),
        };
        // The caller may have stopped waiting.
        let _ = sender.send(outcome);
    });
    let command = Command {
        internal: None,
        request: RequestKey {
            scope: Scope::new("", &key, &idempotency_key(&body)),
            fingerprint: Fingerprint::new(name, &body, b""),
            origin: KeyOrigin::Client,
        },
        key,
        action: Action::Run(kind.decode(name, &body).map_err(|error| unwritable(error.to_string()))?),
        kind,
        precondition: Precondition::None,
        principal: String::new(),
        client: None,
        ahead: Ahead::default(),
        other_scope: None,
        other_fingerprint: None,
        sequence: None,
        request_id: RequestId(seams.random.next_u128()),
        // Marked as a retry, because another node may have sent it before.
        attempt: 2,
        wants_state: false,
        deadline: seams.clock.now() + seams.time(ATTEMPT_MAX),
        answer,
    };
    mailbox.try_send(command).map_err(|_| Error::Busy)?;
    // A command that was decided by the deadline may be applied a little later.
    let answer = seams.spawner.timeout(seams.time(ATTEMPT_MAX) + RETRY_PAUSE, answered).await;
    answer.and_then(Result::ok).unwrap_or(Err(Error::Unknown))
}
