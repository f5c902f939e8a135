//! Asks the node with the newest deployment for the earlier ones, and returns to one of them.

use std::collections::BTreeMap;

use berth_shared::problem::Code;
use berth_shared::views::deployment_view::{Answer, Ask, DeploymentView, Refusal};
use berth_shared::views::release_view::{KeptList, Proposal};
use berth_shared::views::trial_view::Progress;

use super::{Deployments, Halt, STEP_TIME};
use crate::operations::problem::Problem;

impl Deployments {
    pub(crate) async fn history(&self) -> Result<KeptList, Refusal> {
        match self.ask_newest(Ask::History).await? {
            Answer::History(deployments) => Ok(KeptList { deployments }),
            _ => Err(silent()),
        }
    }

    pub(crate) async fn modules(&self, number: u64) -> Result<BTreeMap<String, String>, Problem> {
        let missing =
            || format!("the cluster does not keep deployment {number}; `berth deployments` lists those that it has");
        match self.ask_newest(Ask::Modules { number }).await? {
            Answer::Modules(modules) => modules.ok_or_else(|| Problem::new(Code::NotFound, missing())),
            _ => Err(silent().into()),
        }
    }

    /// Deploys the modules of a kept deployment again, with the options of `proposal`. `progress` is as for
    /// [`Self::deploy_in_rounds`], and the inner error is that of a trial which goes on.
    pub(crate) async fn roll_back(
        &self,
        number: u64,
        proposal: Proposal,
        principal: &str,
        progress: Option<Progress>,
    ) -> Result<Result<DeploymentView, Progress>, Problem> {
        let modules = self.modules(number).await?;
        match self.deploy_in_rounds(Proposal { modules, ..proposal }, principal, progress).await {
            Ok(view) => Ok(Ok(view)),
            Err(Halt::Trying(progress)) => Ok(Err(progress)),
            Err(Halt::Refused(refusal)) => Err(refusal.into()),
            Err(Halt::Unconfirmed(why)) => Err(Problem::unconfirmed(why)),
        }
    }

    async fn ask_newest(&self, ask: Ask) -> Result<Answer, Refusal> {
        let survey = self.survey(false).await;
        let newest = survey.reports.iter().max_by_key(|(_, report)| report.id);
        let (node, _) = newest.ok_or_else(silent)?;
        self.ask(node, ask, STEP_TIME).await.ok_or_else(silent)
    }
}

/// Reads the number of a deployment in a path.
pub(crate) fn number(text: &str) -> Result<u64, Problem> {
    text.parse().map_err(|_| Problem::invalid("the path must end with the number of a deployment".to_owned()))
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::Mistake(_) => Code::Rejected,
            Refusal::Unavailable(_) => Code::Unavailable,
            Refusal::Outdated(_) => Code::VersionMismatch,
        };
        Self::new(code, refusal.to_string())
    }
}

fn silent() -> Refusal {
    Refusal::Unavailable("no node answers".to_owned())
}
