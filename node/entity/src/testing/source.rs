//! The runner's entities as the family driver gets them. Nothing is stored, so a query takes all of them as changed ones.

use std::ops::Bound;
use std::sync::Arc;

use berth_types::ids::Version;
use berth_types::index::row::Row;

use super::runner::Runner;
use crate::EntityKey;
use crate::erased::{Kind, State};
use crate::family::{Changed, LastState, Life, Member, Scan, Source, Stopped};

impl Source for &Runner {
    fn member(&mut self, key: &EntityKey) -> Option<Member> {
        if let Some(relative) = self.relatives.get(key) {
            return Some(Runner::member(relative));
        }
        let state = self.registry.get(key.kind())?.initial();
        Some(Member { version: 0, life: Life::Unused, state, last: LastState::Lost })
    }

    fn ahead(&mut self, root: &EntityKey, kind: &dyn Kind) -> Result<Vec<Arc<Changed>>, Stopped> {
        let prefix = format!("{}/{}/", kind.name(), root.id());
        let later = self.relatives.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded));
        let of_family = later.take_while(|(key, _)| key.as_str().starts_with(&prefix));
        Ok(of_family.map(|(key, runner)| Arc::new(Changed::new(key.clone(), Runner::member(runner)))).collect())
    }

    fn rows(&mut self, _: &Scan) -> Result<Vec<Row>, Stopped> {
        Ok(Vec::new())
    }

    fn exist(&mut self, ancestors: &[EntityKey]) -> Result<Vec<bool>, Stopped> {
        Ok(ancestors.iter().map(|key| self.relatives.get(key).is_some_and(|runner| runner.exists)).collect())
    }

    fn states(&mut self, _: &dyn Kind, _: &[(EntityKey, Version)]) -> Result<Vec<State>, Stopped> {
        Ok(Vec::new())
    }
}
