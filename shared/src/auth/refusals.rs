//! Reasons for refusing a caller, and how they are reported: a sentence to the caller, a metric and rate-limited log lines to
//! operators. None of them contains the secret.

use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Principal, Role, Target};
use crate::seam::{BootInstant, Seams};
pub use crate::telemetry::AUDIT;
use crate::telemetry::{Counter, Metrics};
/// Minimum time between two log lines for the same reason, so that guessing does not fill the disk.
const LINE_PAUSE: Duration = Duration::from_secs(10);

/// Request details for the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct About<'a> {
    pub method: &'a str,
    /// As it was sent, percent-encoded.
    pub path: &'a str,
    /// Address of the connection's other end, which may be a proxy.
    pub from: &'a str,
}

/// Reason for refusing a request before anything is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// There is no credential.
    Missing,
    /// The header is not one bearer credential.
    Malformed,
    /// The credential is of another scheme, such as `Basic`.
    OtherScheme,
    /// The credential exceeds its maximum length.
    TooLong,
    UnknownKey,
    /// Not a token.
    BadToken,
    /// The token lacks this claim, or has it with another type.
    BadClaim(&'static str),
    WrongAlgorithm,
    /// No known key can have signed it.
    UnknownSigner,
    WrongSignature,
    /// The key may sign only for another tenant.
    ForeignSigner,
    WrongIssuer,
    WrongAudience,
    Expired,
    Early,
    /// The claims that kinds may see exceed their limit.
    LargeClaims,
    /// The keys that tokens are checked with could not be fetched yet.
    NoKeys,
    /// The token may be signed with a key published since the last fetch.
    NewSigner {
        /// Time until the next fetch.
        retry_seconds: u8,
    },
    /// No node has said yet which kinds have access rules.
    NoRules,
    /// No node has said yet whether the cluster's users come from this issuer.
    UnconfirmedIssuer,
    /// The cluster's users come from another issuer.
    ChangedIssuer,
    /// The caller is known, but lacks the role.
    Forbidden,
    /// A browser page of another origin asks for a change.
    ForeignPage,
}

const ALL: [Refusal; 23] = [
    Refusal::Missing,
    Refusal::Malformed,
    Refusal::OtherScheme,
    Refusal::TooLong,
    Refusal::UnknownKey,
    Refusal::BadToken,
    Refusal::BadClaim(""),
    Refusal::WrongAlgorithm,
    Refusal::UnknownSigner,
    Refusal::WrongSignature,
    Refusal::ForeignSigner,
    Refusal::WrongIssuer,
    Refusal::WrongAudience,
    Refusal::Expired,
    Refusal::Early,
    Refusal::LargeClaims,
    Refusal::NoKeys,
    Refusal::NewSigner { retry_seconds: 0 },
    Refusal::NoRules,
    Refusal::UnconfirmedIssuer,
    Refusal::ChangedIssuer,
    Refusal::Forbidden,
    Refusal::ForeignPage,
];

impl Refusal {
    /// Value of `WWW-Authenticate` (RFC 6750, 3). Without a bearer credential it has no error code (3.1).
    pub fn challenge(self) -> &'static str {
        match self {
            Self::Missing | Self::OtherScheme => "Bearer",
            _ if self.retry_after().is_some() => "Bearer",
            Self::Malformed => "Bearer error=\"invalid_request\"",
            Self::Forbidden => "Bearer error=\"insufficient_scope\"",
            _ => "Bearer error=\"invalid_token\"",
        }
    }

    /// Time after which to retry, if the credential could not be judged yet.
    pub fn retry_after(self) -> Option<Duration> {
        match self {
            Self::NoKeys | Self::NoRules | Self::UnconfirmedIssuer | Self::ChangedIssuer => {
                Some(Duration::from_secs(1))
            }
            Self::NewSigner { retry_seconds } => Some(Duration::from_secs(retry_seconds.into())),
            _ => None,
        }
    }

    /// Index among the counters and log lines of each port.
    fn place(self) -> usize {
        let is_same = |known: &Self| std::mem::discriminant(known) == std::mem::discriminant(&self);
        ALL.iter().position(is_same).unwrap_or_default()
    }

    /// The label of the metric.
    fn label(self) -> &'static str {
        match self {
            Self::Missing => "missing",
            Self::Malformed | Self::OtherScheme | Self::TooLong => "malformed",
            Self::UnknownKey => "unknown-key",
            Self::BadToken | Self::BadClaim(_) => "bad-token",
            Self::WrongAlgorithm => "wrong-algorithm",
            Self::UnknownSigner => "unknown-signer",
            Self::WrongSignature => "wrong-signature",
            Self::WrongIssuer | Self::ForeignSigner => "wrong-issuer",
            Self::WrongAudience => "wrong-audience",
            Self::Expired => "expired",
            Self::Early => "early",
            Self::LargeClaims => "large-claims",
            Self::NoKeys => "no-keys",
            Self::NewSigner { .. } => "new-signer",
            Self::NoRules => "no-rules",
            Self::UnconfirmedIssuer => "unconfirmed-issuer",
            Self::ChangedIssuer => "changed-issuer",
            Self::Forbidden => "forbidden",
            Self::ForeignPage => "foreign-page",
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "this request needs a credential; send it as Authorization: Bearer CREDENTIAL",
            Self::Malformed => "there must be one Authorization header, of the form Bearer CREDENTIAL",
            Self::OtherScheme => "only the Bearer scheme is supported; send Authorization: Bearer CREDENTIAL",
            Self::TooLong => "the credential exceeds 16 KiB; have the provider put fewer claims into its tokens",
            Self::UnknownKey => "the API key is not known",
            Self::BadToken => "the credential is not a well-formed token for this port",
            Self::BadClaim("aud") => "the token does not name its audience; have the provider add the claim aud",
            Self::BadClaim(name) => return write!(f, "the token's claim {name} is missing or malformed"),
            Self::WrongAlgorithm => "the token is signed with an algorithm that is not accepted",
            Self::UnknownSigner => "the token is signed with a key that is not known",
            Self::WrongSignature => "the signature of the token is wrong",
            Self::ForeignSigner => "the token is signed with a key of another issuer",
            Self::WrongIssuer => "the token is from another issuer",
            Self::WrongAudience => "the token is for another audience",
            Self::Expired => "the token has expired",
            Self::Early => "the token is not valid yet",
            Self::LargeClaims => "the claims of the token that auth.jwt.claims names exceed 12 KiB",
            Self::NoKeys => "the keys that verify tokens have not been loaded yet; try again later",
            Self::NewSigner { .. } => {
                "the token is signed with a key that is not known yet; the keys are being fetched again, so try again later"
            }
            Self::NoRules => "no node has said yet which kinds have access rules; try again later",
            Self::UnconfirmedIssuer => "no node has confirmed the token's issuer yet; try again later",
            Self::ChangedIssuer => "the token's issuer has replaced another one, and no operator has agreed to that",
            Self::Forbidden => "this credential does not allow that",
            Self::ForeignPage => "a web page from another origin may not make changes here",
        })
    }
}

/// Names the missing role.
pub(super) fn lacking(principal: &Principal, role: Role, target: Target<'_>) -> String {
    let (verb, name) = match role {
        Role::Read => ("read", "read"),
        Role::Write => ("write", "write"),
        Role::Erase => ("erase", "erase"),
        Role::Audit => ("audit", "audit"),
        Role::Replicate => ("replicate", "replicate"),
        Role::Use => ("use", "use"),
        Role::Admin => ("change", "admin"),
    };
    let (what, roles) = match target {
        _ if role == Role::Admin => ("the cluster".to_owned(), "the role admin".to_owned()),
        Target::Anything => ("anything".to_owned(), format!("the role {name}, or {name}:KIND for one kind")),
        Target::Everything => ("all kinds".to_owned(), format!("the role {name} without a kind")),
        Target::Kind(kind) => (format!("the kind {kind}"), format!("the role {name} or {name}:{kind}")),
        Target::Entity(key) => {
            let kind = key.kind();
            let roles = match role {
                Role::Replicate => format!("the role {name} or {name}:{kind}"),
                _ => format!("the role {name}, {name}:{kind}, {name}:{kind}:ID, or {name}:{kind}:PREFIX*"),
            };
            (format!("this entity of the kind {kind}"), roles)
        }
    };
    let note = if principal.grants.yields_to_rules(role, target) {
        ". A role that every caller has does not count where there are access rules"
    } else {
        ""
    };
    format!("{} may not {verb} {what}: that needs {roles}{note}", principal.name)
}

/// Counts and logs the refusals of one port.
#[derive(Debug)]
pub(super) struct Refusals {
    port: &'static str,
    /// Registers each counter on first use, so that the page has no lines for reasons that never occur.
    metrics: Metrics,
    counter: &'static str,
    counters: [std::sync::OnceLock<Counter>; ALL.len()],
    seams: Seams,
    lines: Mutex<[Lines; ALL.len()]>,
}

/// Rate limit of the log lines for one reason.
#[derive(Clone, Copy, Debug, Default)]
struct Lines {
    last: Option<BootInstant>,
    /// Refusals since the last line, which were not logged.
    silent: u64,
}

impl Refusals {
    pub(super) fn new(metrics: Metrics, counter: &'static str, port: &'static str, seams: &Seams) -> Self {
        let counters = [const { std::sync::OnceLock::new() }; ALL.len()];
        Self { port, metrics, counter, counters, seams: seams.clone(), lines: Mutex::default() }
    }

    /// Counts a refusal, and logs it if a line is due. `why` explains it; `principal` names the caller, if known.
    pub(super) fn note(&self, refusal: Refusal, principal: &str, why: &str, about: &About<'_>) {
        let place = refusal.place();
        let counter = self.counters[place].get_or_init(|| {
            let labels = [("port", self.port), ("reason", refusal.label())];
            self.metrics.counter(self.counter, "Requests refused for their credential or its roles.", &labels)
        });
        counter.increment();
        if let Some(silent) = self.line_due(place) {
            let About { method, path, from } = *about;
            tracing::warn!(
                target: AUDIT,
                port = self.port,
                reason = refusal.label(),
                principal,
                method,
                path,
                from,
                silent,
                "request refused: {why}"
            );
        }
    }

    /// Number of refusals that were not logged since the last line; `None` if no line is due.
    fn line_due(&self, place: usize) -> Option<u64> {
        let now = self.seams.clock.now();
        let mut lines = self.lines.lock();
        let Lines { last, silent } = &mut lines[place];
        if last.is_some_and(|last| now.since(last) < LINE_PAUSE) {
            *silent += 1;
            return None;
        }
        *last = Some(now);
        Some(std::mem::take(silent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_has_its_own_place() {
        assert!(ALL.iter().enumerate().all(|(place, refusal)| refusal.place() == place));
    }

    #[test]
    fn each_advised_role_is_enough() {
        let key = crate::key::EntityKey::new("cart", "alice").unwrap();
        for role in [Role::Read, Role::Write, Role::Erase, Role::Audit, Role::Replicate, Role::Use, Role::Admin] {
            for target in [Target::Anything, Target::Everything, Target::Kind("cart"), Target::Entity(&key)] {
                let why = lacking(&Principal::nobody(), role, target);
                let why = why.replace("KIND", "cart").replace("PREFIX", "al").replace(":ID", ":alice");
                let mut words = why.split_once("the role ").unwrap().1.split([' ', ',']);
                for advised in words.next().into_iter().chain(words.filter(|word| word.contains(':'))) {
                    assert!(crate::auth::Grants::parse([advised], "").unwrap().allow(role, target), "{why}");
                }
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_are_counted_one_by_one_and_logged_now_and_then() {
        let (seams, metrics) = (Seams::simulated(1), Metrics::new(&[]).unwrap());
        let refusals = Refusals::new(metrics.clone(), "test_refusals_total", "public", &seams);
        let place = Refusal::UnknownKey.place();
        assert_eq!(refusals.line_due(place), Some(0));
        for _ in 0..1000 {
            refusals.note(Refusal::UnknownKey, "", "", &About::default());
        }
        assert_eq!(refusals.line_due(Refusal::Expired.place()), Some(0), "another reason is news");
        seams.spawner.sleep(LINE_PAUSE).await;
        assert_eq!(refusals.line_due(place), Some(1000));
        let page = metrics.render().unwrap();
        assert!(page.contains("test_refusals_total{port=\"public\",reason=\"unknown-key\"} 1000"), "{page}");
    }
}
