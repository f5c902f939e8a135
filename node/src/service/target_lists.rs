//! Stores the lists in which a gateway notes the entities that a request to a program's route writes to. Pure.
//!
//! A list is the reply of a command without events, so it lives and expires with that command's idempotency key. The
//! command's fingerprint leaves out its body, so every later command with the key gets the first list. No registry has
//! this kind, and no client can reach it.

use std::convert::Infallible;
use std::sync::{Arc, LazyLock};

use berth_shared::protocol::idempotency_key::{self, TARGETS_KIND};
use berth_shared::protocol::message::Execute;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::entity::erased::Kind;
use crate::entity::{Context, Decision, Entity, Registry};

struct TargetLists;

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Command {
    Note { targets: Vec<String> },
}

pub(super) fn is_asked(execute: &Execute<'_>) -> bool {
    execute.kind == TARGETS_KIND
        && idempotency_key::unpair(execute.idempotency_key).is_some_and(|(_, mark)| mark == TARGETS_KIND)
}

pub(super) fn kind() -> Option<&'static Arc<dyn Kind>> {
    static OWN: LazyLock<Registry> = LazyLock::new(|| Registry::new().add(TargetLists).expect("the kind is valid"));
    OWN.get(TARGETS_KIND)
}

impl Entity for TargetLists {
    const KIND: &'static str = TARGETS_KIND;
    const IS_BUILT_IN: bool = true;
    type State = serde_json::Value;
    type Command = Command;
    // None is ever written.
    type Event = Command;
    type Reply = Vec<String>;
    type Rejection = Infallible;

    fn decide(
        &self,
        _: &Self::State,
        Command::Note { targets }: &Command,
        _: &Context<'_>,
    ) -> Result<Decision<Command, Vec<String>>, Infallible> {
        Ok(Decision::no_change().reply(targets.clone()))
    }

    fn evolve(_: &mut Self::State, _: &Command) {}
}
