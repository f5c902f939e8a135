//! The section `[scripts]`: whether and how the node runs deployed kinds.

use std::time::Duration;

use berth_shared::process::config::{self, HumanDuration, Validate, within};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ScriptsConfig {
    /// If false, the node only replicates and reads the entities of deployed kinds, and is not ready while there are such kinds.
    pub enabled: bool,
    /// Limit on the processor time of one call of a script.
    pub time_max: HumanDuration,
    /// Limit on the lines that a kind logs per level and second, except in development.
    pub lines_max: u32,
    /// Runs each command twice to expose variables in modules, and logs whole error messages, which may quote data.
    pub development: bool,
    /// The example kinds that stay beside the deployed ones.
    pub examples: Vec<String>,
    /// Accepts new deployments without guards, as release 0.7.0 did. Set by tests and the simulation only.
    #[serde(skip)]
    pub takes_unguarded: bool,
}

impl Default for ScriptsConfig {
    fn default() -> Self {
        let time_max = HumanDuration(Duration::from_millis(500));
        Self {
            enabled: false,
            time_max,
            lines_max: 20,
            development: false,
            examples: Vec::new(),
            takes_unguarded: false,
        }
    }
}

impl Validate for ScriptsConfig {
    fn validate(&self) -> Result<(), config::Error> {
        let millis = |millis| HumanDuration(Duration::from_millis(millis));
        within("lines_max", self.lines_max, 0..=10_000)?;
        within("time_max", self.time_max, millis(10)..=millis(5000))
    }
}
