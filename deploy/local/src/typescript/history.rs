//! The commands `deployments` and `rollback`, for the deployments that a cluster keeps.

use std::fs;
use std::path::{Component, Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use berth_node::entity::script::Modules;
use berth_shared::views::release_view::{Kept, KeptList, Proposal};
use clap::Args;

use super::deploy::Coverage;
use super::deploy::{Cluster, Options};
use super::release::Release;
use crate::output;

const PATH: &str = "/v1/deployments";

/// Lists the last 20 deployments of kinds in TypeScript, or writes the files of one.
#[derive(Clone, Debug, Args)]
pub(crate) struct ListArguments {
    /// The deployment whose files --out writes. By default, the present one.
    #[arg(value_name = "NUMBER", requires = "out")]
    number: Option<u64>,
    /// Write the files into this folder, which must be new or empty. They have no types and no tests.
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    #[command(flatten)]
    cluster: Cluster,
}

/// Deploys the files of an earlier deployment again. That works unless a stateVersion has risen since.
#[derive(Clone, Debug, Args)]
pub(crate) struct RollbackArguments {
    /// A number from `berth deployments`. By default, the deployment before the present one.
    #[arg(value_name = "NUMBER")]
    number: Option<u64>,
    /// A change that is intended, by the name in a refusal. With KIND/untried, the trial ends after five seconds. May be repeated.
    #[arg(long, value_name = "NAME")]
    accept: Vec<String>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    cluster: Cluster,
}

pub(crate) async fn list(ListArguments { number, out, cluster }: &ListArguments) -> anyhow::Result<()> {
    let KeptList { deployments } = cluster.get(PATH).await?;
    let Some(folder) = out else { return output::write(&table(&deployments)).map(drop) };
    let number = number.or(deployments.first().map(|kept| kept.number)).context("nothing is deployed")?;
    write_files(&modules(cluster, &deployments, number).await?, folder)?;
    output::line(&format!("Wrote the files of deployment {number} to {}.", folder.display())).map(drop)
}

pub(crate) async fn roll_back(
    RollbackArguments { number, accept, options, cluster }: &RollbackArguments,
) -> anyhow::Result<ExitCode> {
    let KeptList { deployments } = cluster.get(PATH).await?;
    let present = deployments.first().context("nothing is deployed")?.number;
    let before = || deployments.get(1).map(|kept| kept.number);
    let wanted = number.or_else(before).with_context(|| format!("the cluster keeps no deployment before {present}"))?;
    let mut proposal =
        options.proposal(Proposal { modules: modules(cluster, &deployments, wanted).await?, ..Proposal::default() });
    proposal.accept.clone_from(accept);
    // Of two people who roll back at once, the second must not undo the rollback of the first.
    proposal.if_deployment = proposal.if_deployment.or(number.is_none().then_some(present));
    // A repetition must neither undo this rollback nor replace a later release.
    let again = match (number, options.if_deployment) {
        (Some(_), _) => "this command".to_owned(),
        (None, Some(_)) => format!("this command if you add `{wanted}`"),
        (None, None) => format!("this command if you add `{wanted} --if-deployment {present}`"),
    };
    let release = Release::of(proposal.clone());
    let coverage = if proposal.accepts_untried() { Coverage::OneRound } else { Coverage::AllEntities };
    cluster.upload(&proposal, coverage, options, |mistake| release.show(mistake), &again).await
}

async fn modules(cluster: &Cluster, deployments: &[Kept], number: u64) -> anyhow::Result<Modules> {
    let is_kept = deployments.iter().any(|kept| kept.number == number);
    ensure!(is_kept, "the cluster does not keep deployment {number}; `berth deployments` lists those that it has");
    cluster.modules(number).await
}

fn table(deployments: &[Kept]) -> String {
    if deployments.is_empty() {
        return "Nothing is deployed.\n".to_owned();
    }
    // Names and messages are users' text, and must not steer the terminal.
    let plain = |text: &str| text.replace(char::is_control, " ");
    let by = |kept: &Kept| plain(kept.principal.as_deref().unwrap_or("-"));
    let mut rows = vec![["number", "time", "by", "message"].map(str::to_owned)];
    for (place, kept) in deployments.iter().enumerate() {
        let remarks = [
            (place == 0).then(|| "serving".to_owned()),
            kept.restores.map(|number| format!("the files of {number}")),
            (!kept.migrated_since.is_empty())
                .then(|| format!("no return: {} migrated", kept.migrated_since.join(", "))),
        ];
        let remarks = Some(remarks.into_iter().flatten().collect::<Vec<_>>().join("; ")).filter(|all| !all.is_empty());
        let parts = [kept.message.as_deref().map(plain), remarks.map(|remarks| format!("({remarks})"))];
        let (about, time) = (parts.into_iter().flatten().collect::<Vec<_>>().join(" "), kept.time.get(..19));
        rows.push([kept.number.to_string(), format!("{}Z", time.unwrap_or_default()), by(kept), about]);
    }
    crate::table::lines(rows, 0..1).join("\n") + "\n"
}

#[expect(clippy::disallowed_methods, reason = "the user's files are in no simulation")]
fn write_files(modules: &Modules, folder: &Path) -> anyhow::Result<()> {
    let is_inside = |file: &String| Path::new(file).components().all(|part| matches!(part, Component::Normal(_)));
    ensure!(modules.keys().all(is_inside), "the deployment has a file outside of its folder; nothing was written");
    let has_files = fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(!has_files, "{} is not empty; name a new folder", folder.display());
    let failed = |path: &Path| format!("cannot write {}", path.display());
    fs::create_dir_all(folder).with_context(|| failed(folder))?;
    modules.iter().try_for_each(|(file, source)| {
        let path = folder.join(file);
        let written = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(&path, source));
        written.with_context(|| failed(&path))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_keeps_a_message_in_its_line() {
        let kept = |number, message: &str| Kept {
            number,
            time: "2026-03-01T10:00:00.000001Z".to_owned(),
            principal: (number == 3).then(|| "key:ci".to_owned()),
            message: Some(message.to_owned()),
            restores: (number == 3).then_some(1),
            migrated_since: Vec::from_iter((number == 1).then(|| "seat".to_owned())),
        };
        let expected = "number  time                  by      message
     3  2026-03-01T10:00:00Z  key:ci  a b  [2J (serving; the files of 1)
     1  2026-03-01T10:00:00Z  -       first (no return: seat migrated)
";
        assert_eq!(table(&[kept(3, "a\nb \x1b[2J"), kept(1, "first")]), expected);
    }

    #[test]
    fn no_file_is_written_outside_of_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        for file in ["../a.js", "/a.js"] {
            let refused = write_files(&[(file.to_owned(), String::new())].into(), &folder.path().join("kinds"));
            assert!(refused.unwrap_err().to_string().contains("outside of its folder"), "{file}");
        }
    }
}
