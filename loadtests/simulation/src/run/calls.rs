//! Runs the provider that payers and firms call. No fault of a plan concerns its host; it makes its own.

use super::Run;
use crate::provider::{HOST, Provider};

impl Run<'_> {
    pub(super) fn add_provider(&mut self) {
        let (world, history) = (self.world.clone(), self.history.clone());
        self.sim.host(HOST, move || {
            let (world, history) = (world.clone(), history.clone());
            async move {
                world.run_here(HOST);
                Ok(Provider::new(world, history).run().await?)
            }
        });
    }
}
