//! Turns findings into the exit code of `--check`. Pure.

use berth_shared::views::finding::{Code, Finding, Severity};

/// Exit code when a shard has no owner.
pub(super) const UNSERVED: u8 = 3;
/// Exit code when all shards are served, but there is a disk fault or another critical finding.
pub(super) const FAULTY: u8 = 4;

const WITHOUT_OWNER: [Code; 4] = [Code::NoCluster, Code::QuorumLost, Code::NoOwner, Code::Restoring];
/// These are only warnings, but no script should go on to stop the next node.
const DISK_FAULTS: [Code; 5] =
    [Code::DiskHangs, Code::FilesPutBack, Code::Repairing, Code::WornOut, Code::ReplicasDiffer];
/// These outlast an outage or a restore, for whose end scripts wait with `--check`.
const AFTERMATH: [Code; 3] = [Code::RequestsFail, Code::ClusterReplaced, Code::CallsHeld];

pub(super) fn exit_code(findings: &[Finding]) -> u8 {
    let is_fault = |finding: &Finding| {
        finding.is_any(&DISK_FAULTS) || (finding.severity == Severity::Critical && !finding.is_any(&AFTERMATH))
    };
    if findings.iter().any(|finding| finding.is_any(&WITHOUT_OWNER)) {
        UNSERVED
    } else if findings.iter().any(is_fault) {
        FAULTY
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_decide_whatever_the_texts_say() {
        let of =
            |codes: &[Code]| exit_code(&codes.iter().map(|code| code.finding("disk fault: x")).collect::<Vec<_>>());
        assert_eq!(of(&[Code::NodeSilent, Code::DiskRepaired, Code::CallsHeld]), 0);
        assert_eq!([of(&[Code::ReplicasDiffer]), of(&[Code::KeysMissing])], [FAULTY; 2]);
        assert_eq!(of(&[Code::Restoring]), UNSERVED, "scripts wait for the end of a restore");
        assert_eq!(of(&[Code::NoSoundCopy, Code::NoOwner]), UNSERVED);
    }
}
