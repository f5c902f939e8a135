//! Loads modules without a cluster, with the checks of a node. It blocks.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use berth_node::config::ScriptsConfig;
use berth_node::entity::Registry;
use berth_node::entity::script::{Deployment, Host, Manifest, Modules, Options};
use berth_shared::process::config::{Environment, Validate};
use berth_shared::views::deployment_view::Mistake;

use super::{SWITCHED_OFF, mistake};

/// The variable for a node's `scripts.time_max`.
pub(super) const TIME_VARIABLE: &str = "BERTH_SCRIPTS__TIME_MAX";
/// The highest value of that setting.
const TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Compiler {
    host: Arc<Host>,
    /// The program's kinds in Rust, without the examples, which give way to deployments.
    pub(super) own: Registry,
}

impl Compiler {
    /// For modules on their way to a cluster, which applies its own limit on time.
    pub(super) fn new(kinds: &Registry) -> anyhow::Result<Self> {
        Self::with_limit(kinds, TIME_MAX)
    }

    /// With the limit that a node would have in this environment.
    pub(super) fn like_a_node(kinds: &Registry) -> anyhow::Result<Self> {
        let mut config = ScriptsConfig::default();
        if let Some(text) = Environment::of_process().get(TIME_VARIABLE).filter(|text| !text.is_empty()) {
            let invalid = || format!("{TIME_VARIABLE} is invalid");
            config.time_max = text.parse().with_context(invalid)?;
            config.validate().with_context(invalid)?;
        }
        Self::with_limit(kinds, config.time_max.0)
    }

    fn with_limit(kinds: &Registry, time_max: Duration) -> anyhow::Result<Self> {
        let options = Options { is_development: true, time_max, ..Options::default() };
        let host = berth_node::scripts_host(options).filter(|_| cfg!(feature = "typescript")).context(SWITCHED_OFF)?;
        Ok(Self { host, own: kinds.without(|kind| kinds.is_example(kind)) })
    }

    /// Its kinds run each command once, as a node does, because a second run in a fresh context takes many times as long.
    pub(super) fn quick(&self) -> Self {
        let host = berth_node::scripts_host(Options { is_development: false, ..self.host.options() });
        Self { host: host.unwrap_or_else(|| self.host.clone()), own: self.own.clone() }
    }

    /// The program's kinds, and those of the modules.
    pub(super) fn load(&self, modules: &Modules) -> Result<Registry, Mistake> {
        self.load_on(&self.host, modules)
    }

    /// The same kinds, whose functions run in another engine.
    pub(super) fn load_on(&self, host: &Arc<Host>, modules: &Modules) -> Result<Registry, Mistake> {
        self.run_on(host, &self.deployment(modules)?)
    }

    /// The result of [`Self::load`], and the same kinds for random tests, which are [quick](Self::quick).
    pub(super) fn load_for_tests(&self, modules: &Modules) -> Result<(Registry, Registry), Mistake> {
        let deployment = self.deployment(modules)?;
        Ok((self.run_on(&self.host, &deployment)?, self.run_on(&self.quick().host, &deployment)?))
    }

    fn deployment(&self, modules: &Modules) -> Result<Deployment, Mistake> {
        let manifest = Manifest::compute(&self.host, modules, &self.own, None, &[]).map_err(mistake::of_failure)?;
        for (kind, definition) in &manifest.kinds {
            for format in definition.unchecked_formats() {
                eprintln!(
                    "berth: the kind {kind} uses the format {format:?}, which Berth does not check; add a pattern"
                );
            }
        }
        Ok(Deployment { number: 1, time_micros: 0, modules: modules.clone(), manifest })
    }

    fn run_on(&self, host: &Arc<Host>, deployment: &Deployment) -> Result<Registry, Mistake> {
        self.own.with_deployment(deployment, Some(host)).map_err(|error| Mistake::new(error.to_string()))
    }
}
