//! The command `deploy`: uploads a folder of kinds to the admin port of a gateway, and shows the progress until the cluster has
//! settled. Pure functions write the output.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use berth_node::entity::script::Modules;
use berth_node::rehearse::{self, Verdict};
use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;
use berth_shared::views::cluster_view::ClusterView;
use berth_shared::views::deployment_view::{DeploymentView, KindView, MigrationView, Mistake, Upload};
use clap::Args;
use tokio::runtime::Runtime;

use super::folder::Sources;
use crate::admin_port::{Access, Address, Asking, Error, ask, ask_within};
use crate::output;

const PATH: &str = "/v1/deployment";
const HINT: &str = "Give the admin port of a gateway with --url URL";
/// The gateway itself waits for an owner, and then for all shards.
const UPLOAD_MAX: Duration = Duration::from_secs(90);
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// The command gives up when the gateway, a node or a shard has been missing for this long.
const MISSING_MAX: Duration = Duration::from_secs(60);

/// Deploys kinds in TypeScript to a running cluster. If they have a mistake, the previous code keeps serving.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The folder with the kinds.
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
    /// Let this kind be missing from the folder. Its entities can then only be read, deleted and erased. May be repeated.
    #[arg(long, value_name = "KIND")]
    remove: Vec<String>,
    /// Return when all shards have the code, without waiting for migrations and new indexes.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    rehearsal: Rehearsal,
    /// The admin port of a gateway. Its credential needs the role admin.
    #[arg(long = "url", alias = "address", value_name = "URL", default_value = "http://127.0.0.1:8090")]
    address: Address,
    #[command(flatten)]
    access: Access,
}

#[derive(Clone, Debug, Args)]
struct Rehearsal {
    /// First rehearse the deployment on this archive, which must be the cluster's own, and deploy only if that passes. The exit
    /// codes of a failure are those of `rehearse`, which has further options.
    #[arg(long, value_name = "ARCHIVE")]
    rehearse: Option<String>,
    /// A change to review that is intended, by the name in the rehearsal's report. May be repeated.
    #[arg(long, value_name = "NAME", requires = "rehearse")]
    accept: Vec<String>,
    /// The settings of a one-process cluster, for the indexes and the limits of scripts that the rehearsal uses.
    #[arg(long, value_name = "FILE", requires = "rehearse")]
    config: Option<PathBuf>,
    /// File with the secret that the archive is encrypted with.
    #[arg(long, value_name = "FILE", requires = "rehearse")]
    key_file: Option<PathBuf>,
    /// File with an earlier secret, for objects from before the key was changed. May be repeated.
    #[arg(long, value_name = "FILE", requires = "rehearse")]
    old_key_file: Vec<PathBuf>,
    /// Accept unencrypted objects, which were written before a key was set.
    #[arg(long, requires = "rehearse")]
    read_unencrypted: bool,
}

/// The latest report of each migration, by kind and shard. The view leaves out those that have ended well.
#[derive(Default)]
struct Migrations(BTreeMap<String, BTreeMap<ShardId, MigrationView>>);

/// `run_rehearsal` rehearses the deployment of these modules.
pub(crate) fn run(
    arguments: &Arguments,
    run_rehearsal: impl FnOnce(&rehearse::Arguments, Modules) -> Verdict,
    runtime: &Runtime,
) -> anyhow::Result<ExitCode> {
    let Arguments { folder, remove, rehearsal, .. } = arguments;
    let refuse = |sources: &Sources, mistake: &Mistake| Ok(refuse(folder, sources, mistake));
    let sources = match Sources::read(folder) {
        Ok(sources) => sources.without_tests(),
        Err(mistake) => return refuse(&Sources::default(), &mistake),
    };
    let modules = match sources.modules() {
        Ok(modules) => modules,
        Err(mistake) => return refuse(&sources, &mistake),
    };
    ensure!(!modules.is_empty() || !remove.is_empty(), "{} has no .ts or .js files besides tests", folder.display());
    if let Some(mut options) = rehearsal.options(remove) {
        options.target = Some(runtime.block_on(target(arguments))?);
        let verdict = run_rehearsal(&options, modules.clone());
        if verdict != Verdict::Passed {
            eprintln!("Nothing was deployed.");
            return Ok(verdict.into());
        }
    }
    runtime.block_on(async {
        tokio::select! {
            biased;
            error = rehearse::interrupted(), if rehearsal.rehearse.is_some() => bail!("{error}; the deployment may have taken effect"),
            ended = upload(arguments, &sources, modules) => ended,
        }
    })
}

fn refuse(folder: &Path, sources: &Sources, mistake: &Mistake) -> ExitCode {
    eprintln!("{}\nNothing was deployed.", sources.show(folder, mistake));
    ExitCode::FAILURE
}

impl Rehearsal {
    /// The options of `rehearse`; `None` if none is wanted.
    fn options(&self, removed: &[String]) -> Option<rehearse::Arguments> {
        let Self { rehearse, accept, config, key_file, old_key_file, read_unencrypted } = self.clone();
        let archive = rehearse::Archive { from: Some(rehearse?), at: None, key_file, old_key_file, read_unencrypted };
        Some(rehearse::Arguments {
            archive,
            accept,
            config,
            removed: removed.to_vec(),
            ..rehearse::Arguments::default()
        })
    }
}

/// Asks for the cluster's id and its deployment, which the archive must have.
async fn target(Arguments { address, access, .. }: &Arguments) -> anyhow::Result<rehearse::Target> {
    let look = async |asking: &mut Asking<'_>| {
        Ok((asking.get::<DeploymentView>(PATH).await?, asking.get::<ClusterView>("/v1/cluster").await?))
    };
    let looked = ask(&Seams::system(), address, access, HINT, look).await;
    let (view, cluster) = looked.map_err(|error| explain(error, access))?;
    let cluster =
        cluster.cluster.with_context(|| format!("no node answers the gateway at {address}; see `berth status`"))?;
    Ok(rehearse::Target { cluster, deployment: view.deployment.map_or(0, |deployment| deployment.number) })
}

/// Adds the likely remedy to an error of the admin port.
fn explain(error: Error, access: &Access) -> anyhow::Error {
    match error {
        Error::Refused { address, path, status } => anyhow!(
            "{address} answers {path} with {status}: is it the admin port of a gateway of this release? By default, that is 8090"
        ),
        Error::Problem(detail) if !access.has_credential() => {
            anyhow!("{detail}. If the gateway requires a credential, pass it with --token-file")
        }
        other => other.into(),
    }
}

async fn upload(arguments: &Arguments, sources: &Sources, modules: Modules) -> anyhow::Result<ExitCode> {
    let (Arguments { folder, remove, address, access, .. }, seams) = (arguments, Seams::system());
    let body = serde_json::to_vec(&Upload { modules, remove: remove.clone() })?;
    let put = async |asking: &mut Asking<'_>| asking.put(PATH, body).await;
    let view: DeploymentView = match ask_within(UPLOAD_MAX, &seams, address, access, HINT, put).await {
        Err(Error::Mistake(mistake)) => return Ok(refuse(folder, sources, &mistake)),
        Err(error @ (Error::Late { .. } | Error::Garbled { .. })) => {
            bail!("{error}. The deployment may have taken effect, and it is safe to repeat this command")
        }
        view => view.map_err(|error| explain(error, access))?,
    };
    output::line(&deployed(&view))?;
    wait(&seams, arguments, view).await.map(|()| ExitCode::SUCCESS)
}

/// Prints each change of the progress. Fails if the deployment does not reach every shard, or leaves entities unmigrated.
async fn wait(seams: &Seams, arguments: &Arguments, mut view: DeploymentView) -> anyhow::Result<()> {
    let number = |view: &DeploymentView| view.deployment.as_ref().map_or(0, |deployment| deployment.number);
    let (ours, mut migrations) = (number(&view), Migrations::default());
    let (mut shown, mut whole) = (String::new(), seams.clock.now());
    loop {
        ensure!(number(&view) <= ours, "deployment {} has replaced this one meanwhile", number(&view));
        migrations.note(&view);
        let progress = progress(&view, &migrations);
        if progress != shown {
            output::write(&progress)?;
        }
        if view.complete && number(&view) == ours && (arguments.no_wait || view.is_settled()) {
            break;
        }
        shown = progress;
        seams.spawner.sleep(LOOK_PAUSE).await;
        let look = async |asking: &mut Asking<'_>| asking.get::<DeploymentView>(PATH).await;
        let is_patient = seams.clock.now().since(whole) < MISSING_MAX;
        match ask(seams, &arguments.address, &arguments.access, HINT, look).await {
            Ok(next) if next.complete && number(&next) >= ours => (view, whole) = (next, seams.clock.now()),
            Ok(next) if is_patient => view = next,
            Ok(next) => bail!("the deployment has not reached {}; see `berth status`", next.waits_for.join(", ")),
            Err(_) if is_patient => {}
            Err(error) => bail!("the deployment goes on, but its progress is unknown: {error}"),
        }
    }
    if view.is_settled() && !shown.is_empty() {
        output::line("All shards have finished.")?;
    }
    failures(&view).map_or(Ok(()), |failures| Err(anyhow::Error::msg(failures)))
}

/// Names the deployment and its kinds.
pub(super) fn deployed(view: &DeploymentView) -> String {
    let Some(deployment) = &view.deployment else { return "The deployment is accepted.".to_owned() };
    let (removed, served): (Vec<_>, Vec<_>) = deployment.kinds.iter().partition(|kind| kind.removed);
    let names = |kinds: &[&KindView]| kinds.iter().map(|kind| kind.name.as_str()).collect::<Vec<_>>().join(", ");
    let served = if served.is_empty() { "no kind".to_owned() } else { names(&served) };
    let mut text = format!("Deployment {} serves {served}.", deployment.number);
    text.extend((!removed.is_empty()).then(|| format!(" Removed: {}.", names(&removed))));
    text.extend(view.notices.iter().map(|notice| format!("\nNote: {notice}.")));
    text
}

fn progress(view: &DeploymentView, migrations: &Migrations) -> String {
    let mut text = String::new();
    text.extend((!view.complete).then(|| format!("Waiting for {}.\n", view.waits_for.join(", "))));
    for (kind, passes) in &migrations.0 {
        let running = passes.values().filter(|pass| !pass.done).count();
        let (migrated, all) = (passes.values().map(|pass| pass.migrated).sum::<u64>(), view.shards.len());
        let line = || format!("Migrating {kind}: {migrated} entities so far; {running} of {all} shards are busy.\n");
        text.extend((running > 0).then(line));
    }
    let building = view.shards.iter().filter(|shard| shard.building).count();
    text.extend((building > 0).then(|| format!("Building indexes in {building} of {} shards.\n", view.shards.len())));
    text
}

fn failures(view: &DeploymentView) -> Option<String> {
    let passes = || view.shards.iter().flat_map(|shard| &shard.migrations);
    let kind = &passes().find(|pass| pass.failed > 0)?.kind;
    let count: u64 = passes().filter(|pass| pass.kind == *kind).map(|pass| pass.failed).sum();
    let example = view.errors.iter().find(|error| error.kind == *kind).map(|error| {
        let (message, file) = (error.message.clone(), error.file.clone());
        let mistake = Mistake { message, file, line: error.line, column: error.column };
        format!(" ({kind}/{}: {mistake})", error.entity.as_deref().unwrap_or_default())
    });
    Some(format!(
        "the code is deployed, but the migration has failed for {count} of the entities of {kind}{}. They refuse commands \
         until it succeeds. Correct migrate, or evolve if it is \"replay\", and deploy again",
        example.unwrap_or_default()
    ))
}

impl Migrations {
    fn note(&mut self, view: &DeploymentView) {
        self.0.values_mut().flat_map(BTreeMap::values_mut).for_each(|pass| pass.done = true);
        for shard in &view.shards {
            for pass in &shard.migrations {
                self.0.entry(pass.kind.clone()).or_default().insert(shard.shard, pass.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::views::deployment_view::ShardView;

    use super::*;

    /// Each shard has the numbers of migrated and failed entities if its pass runs.
    fn view(passes: [Option<(u64, u64)>; 2]) -> DeploymentView {
        let pass = |(migrated, failed)| MigrationView {
            kind: "seat".to_owned(),
            state_version: 1,
            done: false,
            migrated,
            failed,
        };
        let shard = |(id, counts): (_, Option<_>)| {
            let migrations = counts.map(pass).into_iter().collect();
            ShardView { shard: ShardId(id), node: String::new(), number: 2, building: false, migrations }
        };
        DeploymentView { complete: true, shards: (0..).zip(passes).map(shard).collect(), ..DeploymentView::default() }
    }

    #[test]
    fn finished_shards_stay_in_the_count() {
        let mut migrations = Migrations::default();
        let mut shown = |view: DeploymentView| {
            migrations.note(&view);
            progress(&view, &migrations)
        };
        assert_eq!(
            shown(view([Some((5, 0)), Some((7, 0))])),
            "Migrating seat: 12 entities so far; 2 of 2 shards are busy.\n"
        );
        assert_eq!(shown(view([None, Some((9, 0))])), "Migrating seat: 14 entities so far; 1 of 2 shards are busy.\n");
        let waiting = DeploymentView { complete: false, waits_for: vec!["shard 1".to_owned()], ..view([None, None]) };
        assert_eq!(shown(waiting), "Waiting for shard 1.\n");
    }

    #[test]
    fn entities_left_behind_are_a_failure() {
        assert_eq!(failures(&view([Some((5, 0)), None])), None);
        assert!(failures(&view([Some((5, 1)), Some((5, 2))])).unwrap().contains("for 3 of the entities of seat"));
    }
}
