//! Chooses the names of nodes, by the same rule as `namer` in the console's `cluster-model.js`. Pure.

use berth_shared::ids::NodeId;
use berth_shared::views::cluster_view::MemberView;

use super::Seen;

/// The name of a node's pod or machine, or else its id.
pub(super) fn of_node(seen: &Seen, node: NodeId) -> String {
    let member = seen.cluster.members.iter().find(|member| member.id == Some(node));
    member.and_then(|member| place(seen, member)).unwrap_or_else(|| node.to_string())
}

/// The name of the pod or machine of the node with this peer address, or else the address.
pub(super) fn of_address(seen: &Seen, address: &str) -> String {
    let member = seen.cluster.members.iter().find(|member| member.address == address);
    member.and_then(|member| place(seen, member)).unwrap_or_else(|| address.to_owned())
}

/// A pod that has replaced another may have the same name, and then gets its address too. A machine names only its sole node.
fn place(seen: &Seen, member: &MemberView) -> Option<String> {
    let members = || seen.cluster.members.iter();
    match &member.pod {
        Some(pod) if members().filter(|other| other.pod == member.pod).count() == 1 => Some(pod.clone()),
        Some(pod) => Some(format!("{pod} ({})", member.address)),
        None => {
            member.machine.clone().filter(|_| members().filter(|other| other.machine == member.machine).count() == 1)
        }
    }
}
