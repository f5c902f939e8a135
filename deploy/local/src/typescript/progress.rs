//! Shows the progress of a deployment until the cluster has settled. Pure functions write the output.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{bail, ensure};
use berth_shared::ids::ShardId;
use berth_shared::progress::{Bar, Progress, Unit, Work};
use berth_shared::seam::Seams;
use berth_shared::views::cluster_view::ClusterView;
use berth_shared::views::deployment_view::{DeploymentView, KindView, MigrationView, Mistake};
use berth_shared::views::finding::Code;
use berth_shared::views::release_view::Change;

use super::deploy::{Cluster, PATH};
use crate::output;

const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// The command gives up when the gateway, a node or a shard has been missing for this long.
const MISSING_MAX: Duration = Duration::from_secs(60);

/// The latest report of each migration, by kind and shard. The view leaves out those that have ended well.
#[derive(Default)]
struct Migrations(BTreeMap<String, BTreeMap<ShardId, MigrationView>>);

/// Prints each change of the progress. Fails if the deployment does not reach every shard, or leaves entities unmigrated.
/// With `has_claims`, it also waits until the stored unique values are claimed.
pub(super) async fn wait(
    cluster: &Cluster,
    no_wait: bool,
    has_claims: bool,
    mut view: DeploymentView,
) -> anyhow::Result<()> {
    let seams = Seams::system();
    let number = |view: &DeploymentView| view.deployment.as_ref().map_or(0, |deployment| deployment.number);
    let (ours, mut migrations) = (number(&view), Migrations::default());
    let (mut shown, mut whole, mut bar) = (String::new(), seams.clock.now(), Bar::new(&seams));
    loop {
        ensure!(number(&view) <= ours, "deployment {} has replaced this one meanwhile", number(&view));
        migrations.note(&view);
        let progress = progress(&view, &migrations);
        if progress != shown {
            bar.clear();
            output::write(&progress)?;
        }
        if view.complete && number(&view) == ours && (no_wait || view.is_settled()) {
            break;
        }
        shown = progress;
        show(cluster, &view, &migrations, &mut bar).await;
        seams.spawner.sleep(LOOK_PAUSE).await;
        let is_patient = seams.clock.now().since(whole) < MISSING_MAX;
        match cluster.get::<DeploymentView>(PATH).await {
            Ok(next) if next.complete && number(&next) >= ours => (view, whole) = (next, seams.clock.now()),
            Ok(next) if is_patient => view = next,
            Ok(next) => bail!("the deployment has not reached {}; see `berth status`", next.waits_for.join(", ")),
            Err(_) if is_patient => {}
            Err(error) => bail!("the deployment goes on, but its progress is unknown: {error}"),
        }
    }
    bar.clear();
    let has_claimed = has_claims && !no_wait && await_claims(cluster, &seams, bar).await?;
    if view.is_settled() && (has_claimed || !shown.is_empty()) {
        output::line("All shards have finished.")?;
    }
    failures(&view).map_or(Ok(()), |failures| Err(anyhow::Error::msg(failures)))
}

/// Shows the building of indexes, or else the migrations, whose total no shard knows.
async fn show(cluster: &Cluster, view: &DeploymentView, migrations: &Migrations, bar: &mut Bar) {
    let mut built = None;
    if view.shards.iter().any(|shard| shard.building) {
        let work = cluster.get::<ClusterView>("/v1/cluster").await.map_or_default(|view| view.progress);
        // The nodes build side by side, so the one with the most work left decides.
        built = work.into_iter().filter(|progress| progress.is(Work::Index)).max_by_key(Progress::left);
    }

    let migrated = migrations.0.values().flat_map(BTreeMap::values).map(|pass| pass.migrated).sum();
    match built {
        Some(built) => bar.show(&built),
        None if migrated > 0 => bar.count(Work::Deployment.count(Unit::Entities, migrated, None)),
        None => bar.wait(Work::Deployment),
    }
}

/// Waits while any node is claiming stored values, and then prints the duplicates. Returns whether it had to wait.
async fn await_claims(cluster: &Cluster, seams: &Seams, mut bar: Bar) -> anyhow::Result<bool> {
    let (mut has_waited, mut whole) = (false, seams.clock.now());
    loop {
        // A shard without an owner has nobody to report its claims.
        let view = cluster.get::<ClusterView>("/v1/cluster").await.ok();
        let findings = view.map(|view| view.findings).filter(|all| !all.iter().any(|it| it.is(Code::NoOwner)));

        match findings {
            Some(findings) if findings.iter().any(|finding| finding.is(Code::ClaimingValues)) => {
                whole = seams.clock.now();
                if !std::mem::replace(&mut has_waited, true) {
                    output::line("Claiming the stored unique values. Until that ends, other entities can take them.")?;
                }
                bar.wait(Work::Deployment);
            }
            Some(findings) => {
                bar.clear();
                for finding in findings.iter().filter(|finding| finding.is(Code::ValuesUnclaimed)) {
                    output::line(&format!("Warning: {}.", finding.text))?;
                }
                return Ok(has_waited);
            }
            None => ensure!(
                seams.clock.now().since(whole) < MISSING_MAX,
                "the code is deployed, but it is unknown whether the stored unique values are claimed; see `berth status`"
            ),
        }
        seams.spawner.sleep(LOOK_PAUSE).await;
    }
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

/// A line for each change. Each begins with a line break.
pub(super) fn listed<'a>(changes: impl IntoIterator<Item = &'a Change>) -> String {
    let line = |change: &Change| format!("\n  {}{change}", if change.warning { "Warning: " } else { "" });
    changes.into_iter().map(line).collect()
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
