//! The builds of Berth that take turns in one run, each with a cluster of its own.

use std::path::Path;

use anyhow::{Context, Result};

use crate::Options;
use crate::processes::{Berth, Programs};

/// The distance between the ports of two clusters.
const PORTS: u16 = 100;

pub(crate) struct Build {
    /// For tables.
    pub(crate) name: String,
    programs: Programs,
    /// With the port of this build's gateway.
    options: Options,
}

impl Build {
    /// The build that has the programs `first`, and that of `--beside` if there is one.
    pub(crate) fn all(first: Programs, options: &Options) -> Result<Vec<Self>> {
        let (Some(own), Some(other)) = (&options.programs, &options.beside) else {
            return Ok(vec![Self { name: "Berth".to_owned(), programs: first, options: options.clone() }]);
        };
        let port = options.port.checked_add(PORTS).context("--port is too high for a second cluster")?;
        let beside = Options { port, programs: Some(other.clone()), ..options.clone() };
        Ok(vec![
            Self { name: own.display().to_string(), programs: first, options: options.clone() },
            Self { name: other.display().to_string(), programs: Programs::find(&beside)?, options: beside },
        ])
    }

    pub(crate) fn port(&self) -> u16 {
        self.options.port
    }

    /// Starts a cluster in a new folder within `out`. The `defaults` can add settings.
    pub(crate) fn start(&self, out: &Path, defaults: impl FnOnce(&mut Programs)) -> Result<Berth> {
        let (folder, mut programs) = (out.join(format!("port-{}", self.port())), self.programs.clone());
        std::fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        defaults(&mut programs);
        Berth::start(&programs, &self.options, &folder)
    }
}
