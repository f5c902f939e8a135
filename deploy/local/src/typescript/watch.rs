//! The option `--kinds`: deploys a folder to the cluster in this process, and again whenever its files change.
//!
//! It compares the files' contents instead of listening for notifications. So it works with every editor's way of saving, and on
//! the shared folders of containers and virtual machines. Of the files outside the folder that a bundle needs, it compares the
//! sizes and times.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use berth_node::entity::Registry;
use berth_node::entity::script::Modules;
use berth_shared::process::cause::in_one_line;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::deployment_view::{DeploymentView, Mistake, Refusal, Upload};

use super::compile::Compiler;
use super::folder::Sources;
use super::progress::{deployed, listed};
use super::project::Project;
use crate::say;

const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// Files must stay the same for this long, because editors save in several steps.
const SETTLE_PAUSE: Duration = Duration::from_millis(30);
/// The same before a kind is removed, because its file may be empty or renamed during a slow save.
const REMOVAL_PAUSE: Duration = Duration::from_millis(500);
/// Pause before the same files are deployed again, after the cluster could not decide on them.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// In the folders above a bundled file, these decide what an import means, or change when packages are installed.
const SETTINGS: [&str; 9] = [
    "package.json",
    "tsconfig.json",
    "tsconfig.base.json",
    "package-lock.json",
    "pnpm-lock.yaml",
    "yarn.lock",
    "bun.lock",
    "node_modules/.package-lock.json",
    "node_modules/.modules.yaml",
];

/// The files at one moment.
#[derive(Clone, PartialEq)]
struct Seen {
    sources: Result<Sources, Mistake>,
    /// The size and the time of each further file that exists.
    others: BTreeMap<PathBuf, (u64, Option<SystemTime>)>,
}

pub(crate) struct Watcher {
    project: Project,
    compiler: Compiler,
    /// The files that were last deployed or refused, and what they have built.
    handled: Option<(Seen, Result<Modules, Mistake>)>,
    /// The further files to look at.
    others: BTreeSet<PathBuf>,
    /// When to repeat a bundle that has failed. The repair may be in a file that no bundle has read yet.
    retry_at: Option<BootInstant>,
}

impl Watcher {
    /// Fails if the folder cannot be listed. Mistakes in its files do not keep the cluster from starting.
    pub(crate) fn new(project: Project, kinds: &Registry) -> anyhow::Result<Self> {
        let compiler = Compiler::new(kinds)?;
        if let Err(mistake @ Mistake { file: None, .. }) = Sources::read(&project.kinds) {
            anyhow::bail!("{mistake}. `berth init NAME` creates a project with kinds");
        }
        project.refresh()?;
        Ok(Self { project, compiler, handled: None, others: BTreeSet::new(), retry_at: None })
    }

    /// Never returns.
    pub(crate) async fn follow(&mut self, gateway: &berth_gateway::Handle, seams: &Seams) {
        loop {
            seams.spawner.sleep(LOOK_PAUSE).await;
            self.reload(gateway, seams).await;
        }
    }

    /// Deploys the files if they have changed.
    pub(crate) async fn reload(&mut self, gateway: &berth_gateway::Handle, seams: &Seams) {
        let seen = self.look(seams).await;
        let is_known = self.handled.as_ref().is_some_and(|(handled, _)| *handled == seen);
        let is_due = self.retry_at.is_some_and(|time| seams.clock.now() >= time);
        if (is_known && !is_due) || !self.stays(&seen, SETTLE_PAUSE, seams).await {
            return;
        }
        let (built, read) = self.build(&seen, seams).await;
        match &mut self.handled {
            Some((handled, before)) if handled.sources == seen.sources && *before == built => *handled = seen,
            _ => self.deploy(seen, built.clone(), gateway, seams).await,
        }
        // New files make the next look differ. The bundle is then repeated, so a save during this one is not missed.
        let folders: BTreeSet<&Path> = read.iter().flat_map(|file| file.ancestors().skip(1)).collect();
        let settings: Vec<_> = folders.iter().flat_map(|folder| SETTINGS.map(|name| folder.join(name))).collect();
        if built.is_ok() {
            self.others.clear();
        }
        self.others.extend(read.into_iter().chain(settings));
    }

    /// Also returns the files that a bundle has read.
    async fn build(&mut self, seen: &Seen, seams: &Seams) -> (Result<Modules, Mistake>, Vec<PathBuf>) {
        let sources = seen.sources.clone();
        let build = move || {
            let mut read = Vec::new();
            (sources.and_then(|sources| sources.build(&mut read)), read)
        };
        let (built, read) = seams.spawner.blocking(build).await;
        self.retry_at = (built.is_err() && !read.is_empty()).then(|| seams.clock.now() + RETRY_PAUSE);
        (built, read)
    }

    async fn deploy(
        &mut self,
        seen: Seen,
        built: Result<Modules, Mistake>,
        gateway: &berth_gateway::Handle,
        seams: &Seams,
    ) {
        let (compiler, modules) = (self.compiler.clone(), built.clone());
        let load = move || modules.and_then(|modules| compiler.load(&modules).map(|kinds| (modules, kinds)));
        let (loaded, before) = tokio::join!(seams.spawner.blocking(load), gateway.deployment());
        let outcome = match loaded {
            Ok((modules, kinds)) => {
                let remove = missing(&before, &kinds);
                if !remove.is_empty() && !self.stays(&seen, REMOVAL_PAUSE, seams).await {
                    return;
                }
                gateway.deploy(Upload { modules, remove }).await.map(|view| (view, kinds))
            }
            Err(mistake) => Err(Refusal::Mistake(mistake)),
        };
        match outcome {
            Ok((view, kinds)) => {
                self.handled = Some((seen, built));
                self.write_types(&kinds, seams).await;
                gateway.set_kinds_served(true);
                say(&(deployed(&view) + &listed(view.changes.iter().filter(|change| change.warning))));
            }
            Err(Refusal::Mistake(mistake)) => {
                let text = seen.sources.as_ref().unwrap_or(&Sources::default()).show(&self.project.kinds, &mistake);
                gateway.set_refusal(Some(mistake));
                gateway.set_kinds_served(false);
                eprintln!("{text}\n{}", what_serves(&before));
                self.handled = Some((seen, built));
            }
            Err(Refusal::Unavailable(why) | Refusal::Outdated(why)) => {
                eprintln!("berth: the kinds are not deployed yet: {why}");
                seams.spawner.sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn stays(&self, seen: &Seen, time: Duration, seams: &Seams) -> bool {
        seams.spawner.sleep(time).await;
        self.look(seams).await == *seen
    }

    async fn look(&self, seams: &Seams) -> Seen {
        let (folder, others) = (self.project.kinds.clone(), self.others.clone());
        let stamp = |file: PathBuf| file.metadata().ok().map(|facts| (file, (facts.len(), facts.modified().ok())));
        let look = move || Seen {
            sources: Sources::read(&folder).map(Sources::without_tests),
            others: others.into_iter().filter_map(stamp).collect(),
        };
        seams.spawner.blocking(look).await
    }

    async fn write_types(&self, kinds: &Registry, seams: &Seams) {
        let (project, kinds) = (self.project.clone(), kinds.clone());
        if let Err(error) = seams.spawner.blocking(move || project.write_types(&kinds)).await {
            eprintln!("berth: {}", in_one_line(&*error));
        }
    }
}

/// The deployed kinds that `kinds` lacks.
fn missing(view: &DeploymentView, kinds: &Registry) -> Vec<String> {
    let deployed = view.deployment.iter().flat_map(|deployment| &deployment.kinds);
    deployed.filter(|kind| !kind.removed && kinds.get(&kind.name).is_none()).map(|kind| kind.name.clone()).collect()
}

fn what_serves(view: &DeploymentView) -> String {
    match &view.deployment {
        Some(deployment) => format!("Deployment {} keeps serving. Save again to retry.", deployment.number),
        None => "Nothing is deployed yet. Save again to retry.".to_owned(),
    }
}
