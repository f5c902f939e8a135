//! The entities of the system shard that remember the issuer behind each name of users. A user's name has only the token's subject,
//! so the users of another issuer would inherit the entities of those with equal subjects.

use std::convert::Infallible;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::key::EntityKey;
use berth_shared::protocol::issuers::{Claim, Verdict};
use berth_shared::seam::Seams;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ask::{Body, ask};
use super::follow::applied_state;
use super::{Error, applied_version};
use berth_node_entity::{Context, Decision, Entity, Retention};
use berth_node_shard::Shard;
use berth_node_shard::executor::Mailbox;

#[derive(Clone, Copy, Debug)]
pub(super) struct Issuer;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct State {
    issuer: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) enum Command {
    /// Changes nothing unless the stored issuer is still `before`.
    Replace { before: String, issuer: String },
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Event {
    Replaced { issuer: String },
}

impl Entity for Issuer {
    const KIND: &'static str = "issuer";
    const IS_BUILT_IN: bool = true;
    const RETENTION: Retention = Retention::Last(100);
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, state: &State, command: &Command, _: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let Command::Replace { before, issuer } = command;
        if state.issuer != *before {
            return Ok(Decision::no_change());
        }
        Ok(Decision::event(Event::Replaced { issuer: issuer.clone() }))
    }

    fn evolve(state: &mut State, event: &Event) {
        let Event::Replaced { issuer } = event;
        state.issuer.clone_from(issuer);
    }
}

/// Compares a claim with what this replica has applied. If the claim may follow that, and this node leads, it is committed.
pub async fn claim_issuer(claim: &Claim, shard: &Shard, mailbox: &Mailbox, seams: &Seams) -> Result<Verdict, Error> {
    if applied_version(shard).await? < ClusterVersion::ISSUERS {
        return Ok(Verdict::NotStored);
    }

    let id = claim.name.as_ref().map_or_else(|| "single".to_owned(), |name| format!("named-{name}"));
    let key = EntityKey::new(Issuer::KIND, &id).map_err(|error| Error::Unwritable(error.to_string()))?;
    let mut stored = applied_issuer(shard, &key).await?;
    if stored.is_empty() && !claim.is_used {
        return Ok(Verdict::NotStored);
    }
    if stored != claim.issuer && claim.may_follow(&stored) {
        let body = Body::Replace { before: &stored, issuer: &claim.issuer };
        // The same change may be made again after another one.
        let unique = format!("replace-{:032x}", seams.random.next_u128());
        ask(key.clone(), "replace", &body, |_| unique, mailbox, &shard.registry(), seams).await?;
        stored = applied_issuer(shard, &key).await?;
    }
    Ok(if stored == claim.issuer { Verdict::Accepted } else { Verdict::Other(stored) })
}

/// It is empty before the first claim.
async fn applied_issuer(shard: &Shard, key: &EntityKey) -> Result<String, Error> {
    let Some(json) = applied_state(shard, key.clone()).await? else { return Ok(String::new()) };
    let state: State = serde_json::from_slice(&json).map_err(|error| Error::Unreadable(error.to_string()))?;
    Ok(state.issuer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_event_keeps_its_stored_form() {
        let sample = r#"{"replaced":{"issuer":"https://id.example.com/"}}"#;
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Event>(sample).unwrap()).unwrap(), sample);
    }
}
