//! Converts between findings and the notices of releases up to 0.3.0, which were plain sentences. No other code reads a notice.

use super::{Code, Finding};

/// Precedes the URL at the end of a notice about lost quorums. Older programs look for it.
const ADMIN_PORT_IS: &str = "; its admin port is ";

/// Words by which a notice is recognized. One notice may have several parts, so the worst come first.
const WORDS: [(&str, Code); 29] = [
    ("cannot finish its drain", Code::DrainBlocked),
    ("has acknowledged writes that the owner lacks", Code::OwnerLacksWrites),
    ("as it was before a recovery", Code::OutdatedOwner),
    ("its limit of idempotency keys", Code::IdempotencyKeysFull),
    ("shard.agenda_max is reached", Code::AgendaFull),
    ("has too many pending calls", Code::EndpointFull),
    (", and 0 are held", Code::CallsPaused),
    ("it sends no calls after a restore", Code::CallsHeld),
    ("see /v1/calls", Code::CallsFail),
    ("it reaches no quorum", Code::NodeCutOff),
    ("another cluster.id", Code::PeerRefused),
    ("which was split off it", Code::ReplicaStuck),
    ("lacked acknowledged data", Code::OlderCopy),
    ("its disk is nearly full", Code::DiskFull),
    ("its disk will be full", Code::DiskFilling),
    ("Enlarge its disk", Code::NoRoomForReplicas),
    ("a snapshot does not fit", Code::NoRoomForReplicas),
    ("a restore would", Code::ArchiveUnusable),
    ("the archive may lack all writes", Code::ArchiveBehind),
    ("it cannot run the deployed kinds", Code::CannotRunKinds),
    ("messages are parked", Code::MessagesParked),
    ("shard.agenda is false", Code::AgendaOff),
    ("its clock", Code::ClockWrong),
    ("its round trip to", Code::SlowLink),
    ("cannot hold a safe majority", Code::RegionsUnsafe),
    ("depend on one region", Code::RegionsUnsafe),
    ("it holds the cluster version", Code::VersionHeld),
    ("it is about to stop", Code::Stopping),
    ("the archive lacks its writes", Code::ArchiveLag),
];

/// These come and go in a sound cluster, or tell of the past. Scripts may wait for the list of notices to be empty.
const WITHOUT_NOTICE: [Code; 4] = [Code::ReplicasBehind, Code::DiskRepaired, Code::RequestsFail, Code::RequestsRefused];

impl Finding {
    /// Converts a notice, which does not begin with a node's address.
    pub fn of_notice(notice: &str) -> Self {
        let code = WORDS.iter().find(|(words, _)| notice.contains(words)).map_or(Code::Notice, |(_, code)| *code);
        match notice.split_once(ADMIN_PORT_IS) {
            Some((text, url)) => Self { admin_url: Some(url.to_owned()), ..code.finding(text) },
            None => code.finding(notice),
        }
    }

    /// The sentence for older programs, and for `notices` in `/v1/cluster`.
    pub fn notice(&self) -> Option<String> {
        (!self.is_any(&WITHOUT_NOTICE)).then(|| match &self.admin_url {
            Some(url) => format!("{self}{ADMIN_PORT_IS}{url}"),
            None => self.to_string(),
        })
    }
}
