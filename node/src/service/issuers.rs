//! Answers a gateway that asks whether the cluster's users come from its issuer of tokens.

use berth_shared::protocol::issuers::{Claim, Verdict};
use berth_shared::protocol::message::Response;
use berth_shared::protocol::peer::Reply;

use super::{Service, send};
use crate::cluster::system;

impl Service {
    pub(super) fn claim_issuer(&self, claim: Claim, reply: Reply) {
        // Developers try one provider after another on the same data.
        if self.program.reports().is_development() {
            return send(reply, &Response::Issuer(Verdict::Accepted));
        }

        let hosted = self.shard_table.system();
        let seams = self.seams.clone();
        let verdict = async move {
            let Some(hosted) = hosted else { return Verdict::Unknown };
            let verdict = system::claim_issuer(&claim, &hosted.shard, &hosted.mailbox, &seams).await;
            // Every node is asked, and all but the leader fail to store a new issuer.
            verdict
                .inspect_err(|error| tracing::debug!("the issuer is not stored: {error}"))
                .unwrap_or(Verdict::Unknown)
        };
        self.respond_later(reply, verdict, Response::Issuer);
    }
}
