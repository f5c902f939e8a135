//! Loads modules in this process, with the checks of a node. It blocks.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use berth_node::entity::Registry;
use berth_node::entity::script::{Deployment, Host, Manifest, Modules, Options};
use berth_shared::views::deployment_view::Mistake;

use super::{SWITCHED_OFF, mistake};

/// Limit on one call of a script. It is above that of a node, so that a busy machine fails no test.
const TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Compiler {
    host: Arc<Host>,
    /// The program's kinds in Rust, without the examples, which give way to deployments.
    pub(super) own: Registry,
}

impl Compiler {
    pub(super) fn new(kinds: &Registry) -> anyhow::Result<Self> {
        let options = Options { is_development: true, time_max: TIME_MAX, ..Options::default() };
        let host = berth_node::scripts_host(options).filter(|_| cfg!(feature = "typescript")).context(SWITCHED_OFF)?;
        Ok(Self { host, own: kinds.without(|kind| kinds.is_example(kind)) })
    }

    /// The program's kinds, and those of the modules.
    pub(super) fn load(&self, modules: &Modules) -> Result<Registry, Mistake> {
        let manifest = Manifest::compute(&self.host, modules, &self.own, None, &[]).map_err(mistake::of_failure)?;
        let deployment = Deployment { number: 1, time_micros: 0, modules: modules.clone(), manifest };
        self.own.with_deployment(&deployment, Some(&self.host)).map_err(|error| Mistake::new(error.to_string()))
    }
}
