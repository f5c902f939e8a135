//! Tells an end user who is too late for an expired entity from a stranger. The first gets the refusal that a server would get, and
//! the second learns nothing. Neither command is ever decided by its kind.

use bytes::Bytes;

use berth_node_entity::access::Standing;
use berth_node_entity::family::{LastState, Life};
use berth_node_storage::record::metadata;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::access::User;

use crate::Shard;
use crate::executor::command::{Client, Command};
use crate::executor::expiry::may_expire;
use crate::executor::facts::{Fact, Tombstone};
use crate::executor::family::kin::Kin;
use crate::executor::undecided::{Stop, Undecided};
use crate::executor::verdict::{Seen, View};

impl Kin<'_> {
    /// True if the command's entity or an ancestor has expired, none was deleted otherwise, and the rules allow the command on their
    /// last states.
    pub(super) fn was_allowed_until_expiry(&mut self, view: &View, command: &Command) -> Result<bool, Stop> {
        let Some(Client { audience: Some(audience), claims, .. }) = &command.client else { return Ok(false) };
        let mut lineage = vec![Seen { key: command.key.clone(), kind: command.kind.clone(), view: view.clone() }];
        for ancestor in command.key.ancestors() {
            lineage.push(self.look(&ancestor)?.clone());
        }
        if !has_ended_by_expiry(&lineage, command)? {
            return Ok(false);
        }

        let life = if view.life == Life::Deleted { Life::Exists } else { view.life };
        let state = |key: &EntityKey| match lineage.iter().find(|member| member.key == *key) {
            Some(member) if member.view.life == Life::Deleted => last_json(member, command),
            _ if *key == command.key => Ok(view.exists().then(|| command.kind.state_json(&view.state)).transpose()?),
            _ => self.state_for_rules(key),
        };
        audience.includes(User { principal: &command.principal, claims }, Standing { key: &command.key, life }, state)
    }
}

/// Returns the fate of a command that has missed the applied tombstone with this version.
pub(in crate::executor) async fn read_tombstone(shard: &Shard, key: EntityKey, version: Version) -> Undecided {
    let events = match shard.events_within(&key, version.saturating_sub(1), 1, 0).await {
        Ok(page) => page.map_or_default(|page| page.events),
        Err(error) => {
            tracing::error!(shard = %shard.id(), %error, "cannot read the store");
            return Undecided::Failed(Code::Unavailable, "the node cannot read its store");
        }
    };

    let tombstone = events.first().filter(|event| event.version == version).map(|event| Tombstone {
        is_expiry: metadata::decode(&event.metadata).cause == metadata::EXPIRED,
        time_micros: event.time_micros,
    });
    Undecided::Lacks(Fact::Tombstone(key, version, tombstone.unwrap_or_default()))
}

/// True if some of these entities are deleted, each by its own expiry or by the sweep after an ancestor's. The root comes last.
fn has_ended_by_expiry(lineage: &[Seen], command: &Command) -> Result<bool, Stop> {
    if lineage.iter().any(|member| member.view.life == Life::Sweeping) {
        return Ok(false);
    }

    // The earliest expiry among the ancestors so far. A later tombstone below it is that of its sweep.
    let mut expired_micros: Option<u64> = None;
    for Seen { key, kind, view } in lineage.iter().rev().filter(|member| member.view.life == Life::Deleted) {
        if expired_micros.is_none() && !may_expire(&**kind) {
            return Ok(false);
        }

        let known = command.facts().tombstone(key, view.version);
        let tombstone = known.ok_or_else(|| Stop::MissingTombstone(key.clone(), view.version))?;
        if expired_micros.is_none_or(|micros| tombstone.time_micros < micros) {
            if !tombstone.is_expiry {
                return Ok(false);
            }
            expired_micros = Some(tombstone.time_micros);
        }
    }
    Ok(expired_micros.is_some())
}

/// The state of a deleted entity before its tombstone. One that is lost or outdated grants nothing.
fn last_json(Seen { key, kind, view }: &Seen, command: &Command) -> Result<Option<Bytes>, Stop> {
    match command.facts().last_state(key, view.version) {
        LastState::NotLoaded => Err(Stop::MissingLastState(key.clone(), view.version)),
        LastState::Known(state) if kind.script().is_none_or(|script| !script.is_outdated(&state)) => {
            Ok(Some(kind.state_json(&state)?))
        }
        LastState::Known(_) | LastState::Lost => Ok(None),
    }
}
