//! Tells which of the sums that a read finds go to an end user, who has passed the check of the request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use berth_node_entity::access::Range;
use berth_shared::key::EntityKey;
use berth_shared::protocol::access::Additions;
use berth_shared::protocol::message::Consistency;
use berth_shared::protocol::query::{PARENT, TENANT};

use super::Plan;
use crate::reads::end_user::EndUser;
use crate::reads::grounds::Grounds;
use crate::reads::reader::{Error, Reader};

pub(super) struct Visible {
    plan: Arc<Plan>,
    user: EndUser,
    /// The ancestors that a read of groups can name, with their states.
    ancestors: Vec<(EntityKey, Bytes)>,
    /// In a read of one entity, the user's additions for it. `None` if it has changed hands since the user was checked.
    additions: Option<Additions>,
    /// The values of that entity's present group.
    present: Option<Bytes>,
    /// By group. Bounded by the rows that the read finds.
    verdicts: BTreeMap<Bytes, bool>,
}

impl Visible {
    /// `None` if the caller is no end user.
    pub(super) async fn of(plan: &Arc<Plan>, reader: &Reader) -> Result<Option<Self>, Error> {
        let Some(user) = plan.user.clone() else { return Ok(None) };
        let mut visible = Self {
            plan: plan.clone(),
            user,
            ancestors: Vec::new(),
            additions: None,
            present: None,
            verdicts: BTreeMap::new(),
        };
        match &plan.entity {
            Some(key) => visible.judge_entity(reader, key).await?,
            None => visible.ancestors = visible.user.grounds_of_groups(reader, plan).await?.ancestors,
        }
        Ok(Some(visible))
    }

    /// For a read of groups. The verdict does not depend on the values in any group, so it tells nothing about hidden ones.
    pub(super) fn has_version(&self, state_version: u32) -> bool {
        self.plan.selection.alternatives().iter().all(|fixed| self.covers(fixed, Some(state_version)))
    }

    /// For a read of one entity. If its kind hides past states, the user gets the present group, and those that it could also read as
    /// groups. The others would tell past values, and the sums of former owners.
    pub(super) fn has_group(&mut self, group: &[u8]) -> bool {
        if let Some(verdict) = self.verdicts.get(group) {
            return *verdict;
        }

        let access = &self.user.access;
        let declared = &self.plan.declared;
        let rollup = &declared.definition;
        let (values, version) = declared.split(group);
        let is_present = self.present.as_ref().is_some_and(|present| {
            declared.differences(present, values).all(|field| access.is_later_label(field, version))
        });
        let is_open = access.shows_past() || !declared.reads_state() || is_present;
        let is_shown = is_open && self.additions.is_some_and(|additions| access.shows_sums(additions, rollup, version));

        let verdict = is_shown || self.covers(&declared.texts_in(values), version);
        self.verdicts.insert(Bytes::copy_from_slice(group), verdict);
        verdict
    }

    /// True if a rule gives the user the groups whose fields have these texts.
    fn covers(&self, texts: &[(String, String)], state_version: Option<u32>) -> bool {
        let fixed: Vec<(&str, &str)> = texts.iter().map(|(field, text)| (field.as_str(), text.as_str())).collect();
        let range = Range { fixed: &fixed, ancestors: &self.ancestors };
        self.user.access.shows_sums_in(self.user.user(), &range, &self.plan.declared.definition, state_version)
    }

    async fn judge_entity(&mut self, reader: &Reader, key: &EntityKey) -> Result<(), Error> {
        let mut present = reader.present(key, Consistency::Linearizable, Duration::ZERO).await?;
        if present.state.as_ref().is_ok_and(|read| reader.awaits_migration(key, read)) {
            Box::pin(reader.after_migration(key)).await?;
            present = reader.present(key, Consistency::Linearizable, Duration::ZERO).await?;
        }
        let Grounds { own, mut ancestors, .. } = self.user.grounds(reader, key, &present);
        self.additions = self.user.access.judge(self.user.user(), key, own.as_deref(), &ancestors);

        let declared = self.plan.declared.clone();
        let groups_by = |field: &str| declared.definition.group_by.iter().any(|own| own == field);
        ancestors.retain(|(ancestor, _)| groups_by(PARENT) || (groups_by(TENANT) && !ancestor.has_parent()));
        self.ancestors = ancestors;

        if let Some(state) = own.filter(|_| declared.reads_state()) {
            let entity = key.clone();
            self.present = reader.shard.scan(move || declared.group_of_json(entity.id(), &state)).await;
        }
        Ok(())
    }
}
