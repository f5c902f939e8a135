//! Lets a query of one family go ahead while the rest of its shard is still migrated or indexed. The query only asks for
//! the family's turn, and a job of the owner does the work.

use std::time::Duration;

use super::scan::Scan;
use super::{Query, Source, check_reader};
use crate::state::derived::maintained::Generation;
use crate::state::derived::wanted::{FamilyRows, Prepared};

/// Limit on the wait of one attempt. Its gateway then gives its turn to other queries, and asks again.
const WAIT_MAX: Duration = Duration::from_millis(500);

impl Query {
    /// Waits until the plan's first index has all rows of the query's family. Returns `None` if the answer depends on the
    /// whole shard, as it does when that is complete anyway, or when the family was not ready in time.
    pub(super) async fn await_family(&self, source: &Source) -> Option<Prepared> {
        let (family, shard) = (self.plan.family.as_ref()?, &source.reader.shard);
        if self.has_complete_index(source) || source.reader.owned_in().is_none() {
            return None;
        }

        let patience = WAIT_MAX.min(self.until.since(shard.seams.clock.now()) / 2);
        Box::pin(shard.seams.spawner.timeout(patience, self.prepare(source, family))).await?
    }

    fn has_complete_index(&self, source: &Source) -> bool {
        let plan = &self.plan;
        let machine = source.reader.shard.machine();
        let is_complete =
            |scan: &Scan| machine.derived.index_status(&plan.kind, scan.hash).is_some_and(|status| status.is_complete);
        if source.migrating.is_some() { plan.kept_scans().any(is_complete) } else { plan.scans.iter().any(is_complete) }
    }

    async fn prepare(&self, source: &Source, family: &FamilyRows) -> Option<Prepared> {
        let (shard, mut is_allowed) = (&source.reader.shard, false);
        loop {
            // Registered before the look, so that no change falls in between.
            let changed = shard.state.agenda_changed.notified();
            let (generation, has_index) = {
                let machine = shard.machine();
                (Generation::of(&machine), machine.derived.index_status(family.kind, self.plan.scans[0].hash).is_some())
            };

            let prepared = shard.state.wanted_families.lock().prepared(family, generation);
            match prepared {
                Some(prepared) if has_index => return Some(prepared),
                // The query was planned with another deployment. The shard may be about to get that one.
                Some(_) if shard.lags_deployment() => {}
                None if is_allowed || self.is_allowed(source).await => {
                    is_allowed = true;
                    shard.want_family(family.clone());
                }
                _ => return None,
            }
            changed.await;
        }
    }

    /// A stranger must not cause work for a family. The view that is scanned later decides about the answer.
    async fn is_allowed(&self, source: &Source) -> bool {
        let Some(user) = self.plan.user.clone() else { return true };
        let (reader, kind, until) = (source.reader.clone(), self.plan.kind.clone(), self.until);

        let viewer = reader.shard.viewer();
        let check = move || check_reader(&user, &kind, &reader, &viewer.view()?, until);
        source.reader.shard.scan(check).await.is_ok()
    }
}
