//! A caller with a limit of creations sends a command twice: the owner is first asked to create nothing. Rule G2 holds across both.

use std::sync::Arc;

use berth_shared::problem::Code;
use berth_shared::protocol::access::WOULD_CREATE;
use berth_shared::protocol::message::{Executed, ReadPosition, Refusal, Request, Response};
use berth_shared::protocol::peer;
use parking_lot::Mutex;

use super::scripted_node::Saying;
use super::*;

/// The refusal of an attempt, or `None` if it is executed.
type Step = Option<(Code, &'static str)>;

const LOST: Step = Some((Code::UnknownOutcome, "the shard was handed off"));
const ABSENT: Step = Some((Code::NotFound, WOULD_CREATE));
const EXECUTED: Step = None;

/// Sends a command whose attempts meet `steps`, the last of which repeats. Returns the status and the numbers of the attempts.
async fn send(has_quota: bool, steps: &[Step]) -> (u16, Vec<u32>) {
    let (seams, mut config) = (Seams::simulated(1), Config::default());
    config.caller_limits.others.creations_per_minute = 1;
    let (node, _gateway) = node_and_gateway(&seams, config).await;
    if !has_quota {
        play(&node, &[ABSENT, EXECUTED]);
        assert_eq!(ask(&seams, "POST", PUBLIC, "/v1/entities/counter/bob/add", &[], "{}").await.status, 200);
    }
    let attempts = play(&node, steps);
    let answer = ask(&seams, "POST", PUBLIC, ADD, &[], "{}").await;
    assert!(answer.status != 504 || !answer.header("idempotency-key").is_empty(), "a retry needs the key");
    (answer.status, attempts.lock().clone())
}

fn play(node: &ScriptedNode, steps: &[Step]) -> Arc<Mutex<Vec<u32>>> {
    let (steps, attempts) = (steps.to_vec(), Arc::new(Mutex::new(Vec::new())));
    let noted = attempts.clone();
    node.does(Does::Say(Saying(Arc::new(move |request| {
        let Request::Execute(execute) = request else { panic!("not a command: {request:?}") };
        let mut noted = noted.lock();
        let response = match steps[noted.len().min(steps.len() - 1)] {
            Some((code, detail)) => Response::Refused(Refusal {
                code,
                detail,
                reason: None,
                current_version: None,
                replayed: false,
                seen: None,
                violations: vec![],
            }),
            None => {
                let seen = ReadPosition { incarnation: 1, index: 1 };
                Response::Executed(Executed { version: 1, reply: b"{}", state: None, replayed: false, seen })
            }
        };
        noted.push(execute.attempt);
        peer::encode(&response).unwrap()
    }))));
    attempts
}

#[tokio::test(start_paused = true)]
async fn a_creation_goes_on_after_a_lost_attempt() {
    // An owner stores the refusal of a later attempt, so that the lost one cannot run after it.
    assert_eq!(send(true, &[LOST, ABSENT, EXECUTED]).await, (200, vec![1, 2, 3]));
    assert_eq!(send(true, &[ABSENT, EXECUTED]).await, (200, vec![1, 1]));
}

#[tokio::test(start_paused = true)]
async fn no_refusal_of_a_creation_denies_a_lost_attempt() {
    for (code, status) in [(Code::Overloaded, 429), (Code::Unavailable, 503), (Code::InvalidRequest, 400)] {
        let refused = Some((code, "said the node"));
        assert_eq!(send(true, &[ABSENT, refused]).await.0, status);
        assert_eq!(send(true, &[LOST, ABSENT, refused]).await.0, 504, "{code:?}");
        assert_eq!(send(false, &[LOST, ABSENT, refused]).await.0, 504, "{code:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_limit_of_creations_does_not_deny_a_lost_attempt() {
    assert_eq!(send(false, &[ABSENT]).await.0, 429);
    assert_eq!(send(false, &[LOST, ABSENT]).await.0, 504);
    assert_eq!(send(false, &[ABSENT, LOST, ABSENT]).await.0, 504);
    // A command that creates nothing needs no quota.
    assert_eq!(send(false, &[LOST, ABSENT, EXECUTED]).await, (200, vec![1, 2, 3]));
}
