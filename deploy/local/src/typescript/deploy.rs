//! The command `deploy`: uploads kinds to the admin port of a gateway, or writes them to a file.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use berth_node::entity::Registry;
use berth_node::entity::script::Modules;
use berth_node::rehearse::{self, Verdict};
use berth_shared::progress::{Bar, Unit, Work};
use berth_shared::seam::Seams;
use berth_shared::views::cluster_view::ClusterView;
use berth_shared::views::deployment_view::{DeploymentView, Mistake};
use berth_shared::views::release_view::Proposal;
use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::progress::{self, deployed, listed};
use super::release::Release;
use crate::admin_port::{Access, Address, Asking, Error, ask_within};
use crate::output;

pub(super) const PATH: &str = "/v1/deployment";
const HINT: &str = "Give the admin port of a gateway with --url URL";
const ANSWER_MAX: Duration = Duration::from_secs(20);
/// The gateway itself waits for an owner, and then for all shards.
const UPLOAD_MAX: Duration = Duration::from_secs(90);

/// The entities on which a deployment is tried.
#[derive(Clone, Copy, Debug)]
pub(super) enum Coverage {
    AllEntities,
    /// As many as fit into five seconds. The proposal must accept that others stay untried.
    OneRound,
}

/// Deploys kinds in TypeScript to a running cluster, and says what changes. If they have a mistake, the previous code keeps serving.
#[derive(Clone, Debug, Args)]
pub(crate) struct Arguments {
    /// The folder with the kinds, or a file that --out has written.
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
    /// Let this kind be missing from the folder. Its entities can then only be read, deleted and erased. May be repeated.
    #[arg(long, value_name = "KIND")]
    remove: Vec<String>,
    /// A change that is intended, by the name in a refusal or in the rehearsal's report. May be repeated.
    #[arg(long, value_name = "NAME")]
    accept: Vec<String>,
    /// Write the deployment to this file instead, for a later `berth deploy` or for the chart. It needs no cluster.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["accept", "dry_run", "if_deployment", "no_wait", "rehearse"])]
    out: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    rehearsal: Rehearsal,
    #[command(flatten)]
    cluster: Cluster,
}

/// The options that `deploy` and `rollback` share.
#[derive(Clone, Debug, Args)]
pub(super) struct Options {
    /// A note for `berth deployments`, such as the commit.
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
    /// Say what would change, and change nothing. Exits with 1 if the deployment would be refused.
    #[arg(long)]
    dry_run: bool,
    /// Refuse unless this deployment is the present one; 0 for none.
    #[arg(long, value_name = "NUMBER")]
    pub(super) if_deployment: Option<u64>,
    /// Return when all shards have the code, without waiting for migrations and new indexes.
    #[arg(long)]
    no_wait: bool,
}

#[derive(Clone, Debug, Args)]
pub(super) struct Cluster {
    /// The admin port of a gateway. To deploy, or to get files, its credential needs the role admin.
    #[arg(long = "url", value_name = "URL", default_value = "http://127.0.0.1:8090")]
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

/// `run_rehearsal` rehearses the deployment of these modules.
pub(crate) fn run(
    arguments: &Arguments,
    kinds: impl FnOnce() -> anyhow::Result<Registry>,
    run_rehearsal: impl FnOnce(&rehearse::Arguments, anyhow::Result<Registry>, Modules) -> Verdict,
    runtime: &Runtime,
) -> anyhow::Result<ExitCode> {
    let Arguments { folder, remove, accept, out, options, rehearsal, cluster } = arguments;
    let release = match Release::read(folder, remove) {
        Ok(release) => release,
        Err(shown) => return Ok(refuse(&shown)),
    };
    let mut proposal = Proposal { accept: accept.clone(), ..options.proposal(release.proposal.clone()) };

    release.warn_of_mutations();

    if let Some(out) = out {
        return match release.check(&kinds()?)? {
            Err(mistake) => Ok(refuse(&release.show(&mistake))),
            Ok(()) => Release::write(&proposal, out).map(|()| ExitCode::SUCCESS),
        };
    }
    if let Some(mut wanted) = rehearsal.options(&proposal)
        && let Some(target) = runtime.block_on(cluster.target(&mut proposal))?
    {
        wanted.target = Some(target);
        let verdict = run_rehearsal(&wanted, kinds(), proposal.modules.clone());
        if verdict != Verdict::Passed {
            eprintln!("Nothing was deployed.");
            return Ok(verdict.into());
        }
    }
    runtime.block_on(async {
        tokio::select! {
            biased;
            error = rehearse::interrupted(), if rehearsal.rehearse.is_some() => bail!("{error}; the deployment may have taken effect"),
            ended = cluster.upload(&proposal, Coverage::AllEntities, options, |mistake| release.show(mistake), "this command") => ended,
        }
    })
}

fn refuse(shown: &str) -> ExitCode {
    eprintln!("{shown}\nNothing was deployed.");
    ExitCode::FAILURE
}

impl Options {
    pub(super) fn proposal(&self, given: Proposal) -> Proposal {
        let message = self.message.clone().or(given.message.clone()).filter(|message| !message.trim().is_empty());
        Proposal { message, dry_run: self.dry_run, if_deployment: self.if_deployment, ..given }
    }
}

impl Rehearsal {
    /// The options of `rehearse`; `None` if none is wanted.
    fn options(&self, Proposal { remove, accept, .. }: &Proposal) -> Option<rehearse::Arguments> {
        let Self { rehearse, config, key_file, old_key_file, read_unencrypted } = self.clone();
        let archive = rehearse::Archive { from: Some(rehearse?), at: None, key_file, old_key_file, read_unencrypted };
        let (accept, removed) = (accept.clone(), remove.clone());
        Some(rehearse::Arguments { archive, accept, config, removed, ..rehearse::Arguments::default() })
    }
}

impl Cluster {
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        let get = async |asking: &mut Asking<'_>| asking.get(path).await;
        let answer = ask_within(ANSWER_MAX, &Seams::system(), &self.address, &self.access, HINT, get).await;
        answer.map_err(|error| self.explain(error))
    }

    /// The modules of a deployment that the cluster keeps.
    pub(super) async fn modules(&self, number: u64) -> anyhow::Result<Modules> {
        Ok(self.get::<Proposal>(&format!("/v1/deployments/{number}")).await?.modules)
    }

    /// `again` names what is safe to repeat.
    pub(super) async fn upload(
        &self,
        proposal: &Proposal,
        coverage: Coverage,
        options: &Options,
        show: impl FnOnce(&Mistake) -> String,
        again: &str,
    ) -> anyhow::Result<ExitCode> {
        let view = match self.put(proposal, coverage).await? {
            Err(Error::Mistake(mistake)) => return Ok(refuse(&show(&mistake))),
            Err(Error::InDoubt(error)) if options.dry_run => bail!("{error}"),
            Err(Error::InDoubt(error)) => {
                bail!("{error}. The deployment may have taken effect, and it is safe to repeat {again}")
            }
            view => view.map_err(|error| self.explain(error))?,
        };
        if !options.dry_run {
            output::line(&(deployed(&view) + &listed(&view.changes)))?;
            let has_claims = proposal.accept.iter().any(|name| name.split(['/', '@']).nth(1) == Some("unique"));
            return progress::wait(self, options.no_wait, has_claims, view).await.map(|()| ExitCode::SUCCESS);
        }
        let number = view.deployment.as_ref().map_or(0, |deployment| deployment.number);
        output::line(&match view.changes[..] {
            [] if number > 0 => format!("Nothing would change: deployment {number} has these files."),
            _ => format!("Deployment {} would make these changes:{}", number + 1, listed(&view.changes)),
        })?;
        let is_refused = view.changes.iter().any(|change| change.accept.is_some());
        Ok(if is_refused { refuse("It would be refused.") } else { ExitCode::SUCCESS })
    }

    /// Repeats the request for each round of the trial.
    async fn put(&self, proposal: &Proposal, coverage: Coverage) -> anyhow::Result<Result<DeploymentView, Error>> {
        let path = match coverage {
            Coverage::AllEntities => format!("{PATH}?trial=all"),
            Coverage::OneRound => PATH.to_owned(),
        };

        let (mut body, mut bar) = (body_of(proposal)?, Bar::new(&Seams::system()));
        loop {
            let bytes = serde_json::to_vec(&body)?;
            let put = async |asking: &mut Asking<'_>| asking.put::<Value>(&path, bytes).await;
            let answer = match ask_within(UPLOAD_MAX, &Seams::system(), &self.address, &self.access, HINT, put).await {
                Ok(answer) => answer,
                Err(error) => return Ok(Err(error)),
            };

            let Some(progress) = answer.get("trial") else {
                let garbled = |cause| Error::Garbled { address: self.address.clone(), path, cause };
                return Ok(serde_json::from_value(answer)
                    .map_err(|error| Error::InDoubt(Box::new(garbled(error.to_string())))));
            };
            let [tried, total] = ["tried", "total"].map(|name| progress[name].as_u64().unwrap_or_default());
            // Entities may have been created since they were counted.
            bar.count(Work::Trial.count(Unit::Entities, tried, Some(total.max(tried)).filter(|total| *total > 0)));
            body["trial"] = progress.clone();
        }
    }

    /// The cluster's id and its deployment, which the archive must have. `None` if there is nothing to rehearse.
    async fn target(&self, proposal: &mut Proposal) -> anyhow::Result<Option<rehearse::Target>> {
        let (view, cluster) = (self.get::<DeploymentView>(PATH).await?, self.get::<ClusterView>("/v1/cluster").await?);
        let silent = || format!("no node answers the gateway at {}; see `berth status`", self.address);
        let cluster = cluster.cluster.with_context(silent)?;
        let deployment = view.deployment.map_or(0, |deployment| deployment.number);
        if deployment == 0 && view.complete {
            output::line("There is nothing to rehearse, because the cluster has no deployment yet.")?;
            return Ok(None);
        }
        // The modules are unknown while the cluster has no deployment that it keeps.
        if let Ok(serving) = self.modules(deployment).await {
            // A rehearsal says nothing about a deployment that somebody else makes meanwhile.
            proposal.if_deployment.get_or_insert(deployment);
            // After an upgrade, the same files get the rules of the new release.
            let dry_run = Proposal { dry_run: true, ..proposal.clone() };
            if serving == proposal.modules
                && self.put(&dry_run, Coverage::AllEntities).await?.is_ok_and(|view| view.changes.is_empty())
            {
                output::line(&format!(
                    "There is nothing to rehearse, because deployment {deployment} has these files."
                ))?;
                return Ok(None);
            }
        }
        Ok(Some(rehearse::Target { cluster, deployment }))
    }

    /// Adds the likely remedy to an error of the admin port.
    fn explain(&self, error: Error) -> anyhow::Error {
        match error {
            Error::Refused { address, path, status } => anyhow!(
                "{address} answers {} with {status}: is it the admin port of a gateway of this release? By default, that is 8090",
                path.split('?').next().unwrap_or_default()
            ),
            Error::Problem(detail) if !self.access.has_credential() && detail.contains("credential") => {
                anyhow!("{detail}. If the gateway requires a credential, pass it with --token-file")
            }
            Error::Unavailable(detail) => anyhow!("the cluster at {} answers: {detail}", self.address),
            other => other.into(),
        }
    }
}

/// Leaves out the members that have their defaults, so that the JSON is short.
pub(super) fn body_of(proposal: &Proposal) -> anyhow::Result<Value> {
    let (mut body, defaults) = (serde_json::to_value(proposal)?, serde_json::to_value(Proposal::default())?);
    body.as_object_mut().into_iter().for_each(|all| all.retain(|name, it| name == "modules" || *it != defaults[name]));
    Ok(body)
}
