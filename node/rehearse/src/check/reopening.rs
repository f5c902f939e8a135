//! Finds the expired entities whose histories a deployment shows to end users again, because it removes `expiresAt`.

use berth_node_shard::kinds::stored;

use super::Checks;
use crate::copy::CopiedShard;
use crate::findings::Check;
use crate::progress::Progress;
use crate::{Error, judge};

impl Checks {
    pub(super) fn find_reopened_histories(&self, shard: &CopiedShard, progress: &Progress) -> Result<(), Error> {
        let (Some(before), after) = (&self.combined.replaced, &self.combined.kinds.registry) else { return Ok(()) };

        for kind in self.plans.keys().filter(|kind| judge::reopens_histories(before, after, kind)) {
            let text = "the entity has expired, and without `expiresAt` end users can read its history again";
            let finding = self.to_accept(Check::Access, text, &format!("{kind}/reopen"));

            let mut next = Some(String::new());
            while let Some(after) = next {
                progress.add(0, 0)?;
                let (keys, more_after) = stored::expired_ids(&shard.store, shard.id, kind, after)?;
                for key in keys.iter().filter(|key| self.arguments.includes(key)) {
                    self.findings.add(key, finding.clone());
                }
                next = more_after;
            }
        }
        Ok(())
    }
}
