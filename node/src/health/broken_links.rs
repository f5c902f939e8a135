//! Reports the nodes that this one cannot connect to, although their gossip shows that they run. It only reports.

use berth_shared::protocol::relay::{RELAY_AFTER, REPORT_AFTER};
use berth_shared::seam::Seams;
use berth_shared::views::finding::{Code, Finding};

use crate::links::Links;

/// The text names this many nodes, and counts the rest.
const NAMED_MAX: usize = 3;

/// The source of the node's finding.
pub(crate) fn source(links: &Links, seams: &Seams) -> impl Fn() -> Option<Finding> + use<> {
    let (members, peers, seams) = (links.gossip.members(), links.peers.clone(), seams.clone());

    move || {
        let (heard, lasting) = (members.borrow().clone(), seams.time(RELAY_AFTER) + REPORT_AFTER);
        let addresses: Vec<&str> = heard
            .iter()
            .filter(|member| member.stays())
            .filter(|member| peers.unreachable_for(member.node).is_some_and(|time| time >= lasting))
            .map(|member| member.facts.address.as_str())
            .collect();

        let named = match addresses.len() {
            0 => return None,
            1..=NAMED_MAX => addresses.join(" and "),
            count => format!("{} and {} other nodes", addresses[0], count - 1),
        };
        Some(Code::LinkBroken.finding(format!(
            "it cannot connect to {named}, although gossip still arrives from there. Its messages go through other nodes if \
             they can. Check the network and the firewalls between them"
        )))
    }
}
