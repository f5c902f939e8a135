//! A cluster remembers the issuer behind each name of users.

use std::sync::Arc;

use berth_node::disk::SimulatedDisk;
use berth_shared::protocol::issuers::{Claim, Verdict};
use berth_shared::protocol::message::{Request, Response};
use berth_shared::seam::Seams;

use crate::support::{Caller, config, decode, start};

fn used(issuer: &str) -> Claim {
    Claim { name: None, issuer: issuer.to_owned(), replaces: None, is_used: true }
}

#[tokio::test(start_paused = true)]
async fn another_issuer_needs_consent() {
    let seams = Seams::simulated(1);
    let _node = start(config(), Arc::new(SimulatedDisk::new()), &seams).await;
    let caller = Caller::new(&seams, 64);
    let replacing = |earlier: &str| Claim { replaces: Some(earlier.to_owned()), ..used("new") };
    let other = |issuer: &str| Verdict::Other(issuer.to_owned());

    for (claim, verdict) in [
        (Claim { is_used: false, ..used("typo") }, Verdict::NotStored),
        (used("old"), Verdict::Accepted),
        (Claim { is_used: false, ..used("new") }, other("old")),
        (replacing("another"), other("old")),
        (Claim { name: Some("single".to_owned()), ..used("new") }, Verdict::Accepted),
        (used("old"), Verdict::Accepted),
        (replacing("old"), Verdict::Accepted),
        (used("new"), Verdict::Accepted),
        (used("old"), other("new")),
    ] {
        let answer = caller.request(&Request::Issuer(claim.clone())).await.unwrap();
        assert_eq!(decode(&answer), Response::Issuer(verdict), "{claim:?}");
    }
}
