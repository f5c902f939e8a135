//! `--kinds` for a fixture: deploys a folder once. It watches nothing and writes nothing, and a mistake is an error.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use berth_node::entity::Registry;
use berth_node::entity::script::Modules;
use berth_shared::seam::Seams;
use berth_shared::views::deployment_view::{Mistake, Refusal, Upload};

use super::compile::Compiler;
use super::folder::Sources;

/// Time limit until all shards have the kinds. Their indexes and migrations may then take as long as the data needs.
const SERVED_MAX: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The kinds of a folder, ready to be deployed.
pub(crate) struct Folder {
    path: PathBuf,
    sources: Sources,
    modules: Modules,
    /// These kinds, and the program's own.
    pub(crate) registry: Registry,
}

impl Folder {
    /// `kinds` are the program's own.
    pub(crate) fn read(path: &Path, kinds: &Registry) -> anyhow::Result<Self> {
        Self::load(path, &Compiler::new(kinds)?)
    }

    /// The same with kinds that run each command once, as those of a node do.
    pub(crate) fn read_for_trials(path: &Path, kinds: &Registry) -> anyhow::Result<Self> {
        Self::load(path, &Compiler::new(kinds)?.quick())
    }

    fn load(path: &Path, compiler: &Compiler) -> anyhow::Result<Self> {
        let sources = Sources::read(path).map_err(|mistake| refused(&Sources::default(), path, &mistake))?;
        let sources = sources.without_tests();
        let loaded = sources.modules().and_then(|modules| Ok((compiler.load(&modules)?, modules)));
        let (all, modules) = loaded.map_err(|mistake| refused(&sources, path, &mistake))?;
        ensure!(all.iter().any(|kind| kind.script().is_some()), "{} has no kinds; correct --kinds", path.display());
        Ok(Self { path: path.to_owned(), sources, modules, registry: all })
    }

    /// Returns once commands and queries work. It repeats the upload until then, which makes no second deployment.
    pub(crate) async fn deploy(&self, gateway: &berth_gateway::Handle, seams: &Seams) -> anyhow::Result<()> {
        let mut until = seams.clock.now() + SERVED_MAX;
        loop {
            let obstacle = match gateway.deploy(Upload { modules: self.modules.clone(), remove: Vec::new() }).await {
                Ok(view) if view.complete && view.is_settled() => return Ok(()),
                Ok(view) if view.complete => {
                    until = seams.clock.now() + SERVED_MAX;
                    String::new()
                }
                Ok(_) => "not all shards have them".to_owned(),
                Err(Refusal::Unavailable(why) | Refusal::Outdated(why)) => why,
                Err(Refusal::Mistake(mistake)) => return Err(refused(&self.sources, &self.path, &mistake)),
            };
            if seams.clock.now() >= until {
                bail!("the kinds are not deployed after {} s: {obstacle}", SERVED_MAX.as_secs());
            }
            seams.spawner.sleep(RETRY_PAUSE).await;
        }
    }
}

/// Prints the mistake with its line, since an error has only one.
fn refused(sources: &Sources, path: &Path, mistake: &Mistake) -> anyhow::Error {
    eprintln!("{}", sources.show(path, mistake));
    anyhow!("the kinds in {} cannot be deployed", path.display())
}
