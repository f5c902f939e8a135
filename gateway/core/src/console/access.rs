//! Decides what a caller may do in the console, and explains each refusal with its remedy. The admin port's credential comes in
//! `Authorization`, and that of the public port in `Berth-Authorization`. There are no cookies.

use std::sync::Arc;

use berth_shared::auth::{Guard, Principal, Refusal, Role, Target};
use berth_shared::process::config::is_loopback;
use http::header::{AUTHORIZATION, Entry, HOST, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::uri::Authority;
use serde::Serialize;

use crate::operations::guard;
use crate::operations::problem::Problem;

/// Carries a credential of the public port.
pub(super) const SECOND_CREDENTIAL: HeaderName = HeaderName::from_static("berth-authorization");

const FOREIGN_HOST: &str = "without a credential, the console answers only under the name localhost or a loopback address. \
    Open it there, through a forwarded port if necessary, or use a credential of [admin_auth]";
const EXPOSED: &str = "the admin port listens beyond loopback and needs no credential, so the console shows only the cluster. \
    Configure [admin_auth] with a key that has the role admin, or set admin_listen to a loopback address";
const UNENCRYPTED: &str = "the public port has TLS and the admin port has not, so the console would send entities and \
    credentials unencrypted. Configure [admin_tls]";
const NO_SECOND_CREDENTIAL: &str = "entities also need a credential of the public port ([auth]); the console sends it as \
    Berth-Authorization: Bearer CREDENTIAL";

/// The guards of both ports, and the settings that switch parts of the console off.
#[derive(Debug)]
pub(crate) struct Access {
    pub(crate) admin: Arc<Guard>,
    pub(crate) public: Arc<Guard>,
    /// True if other machines can reach the admin port. The caller's address cannot tell, because a proxy on this machine hides it.
    pub(crate) is_exposed: bool,
    pub(crate) has_admin_tls: bool,
    pub(crate) has_public_tls: bool,
    /// For the link to `/docs`.
    pub(crate) public_port: Option<u16>,
}

/// A part of the console.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Right {
    /// Nodes, shards, rates, and the numbers of messages.
    Cluster,
    /// Parked messages, which name entities, with retry and drop. Also failed commands, decisions, the errors of scripts,
    /// rollbacks, and undeletions.
    Messages,
    /// Changes of the nodes of a one-process cluster.
    Nodes,
    /// The API of the public port.
    Entities,
}

/// The answer of `GET /console/api/access`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct View {
    cluster: Verdict,
    messages: Verdict,
    nodes: Verdict,
    entities: Verdict,
    admin_principal: Option<String>,
    principal: Option<String>,
    may_view_as: bool,
    public_port: Option<u16>,
    public_tls: bool,
    version: &'static str,
}

#[derive(Debug, Serialize)]
struct Verdict {
    allowed: bool,
    #[serde(flatten)]
    denial: Option<Denial>,
}

/// Why a caller may not use a part of the console.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Denial {
    needs: Needs,
    detail: String,
    /// Decides the status and the challenge.
    #[serde(skip)]
    refusal: Refusal,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Needs {
    AdminCredential,
    AdminRole,
    ApiCredential,
    Configuration,
}

impl Access {
    /// Authenticates the caller, and checks that it has `right`. Entities also need [`Self::client`].
    pub(super) async fn require(&self, right: Right, parts: &Parts) -> Result<Principal, Denial> {
        let operator = self.operator(parts).await?;
        // Counts and logs a missing role.
        let _ = self.admin.authorize(&operator, right.role(), Target::Everything, &guard::about(parts));
        self.judge(right, &operator).map(|()| operator)
    }

    pub(super) fn allows(&self, right: Right, operator: &Principal) -> bool {
        self.judge(right, operator).is_ok()
    }

    /// Authenticates the second credential. Only an operator with [`Right::Entities`] may have it checked, because the public
    /// port's rate limit does not apply here.
    pub(super) async fn client(&self, parts: &Parts) -> Result<Principal, Denial> {
        let credentials = parts.headers.get_all(SECOND_CREDENTIAL).iter().map(HeaderValue::as_bytes);
        self.public.authenticate(credentials, &guard::about(parts)).await.map_err(|refusal| {
            let detail =
                if refusal == Refusal::Missing { NO_SECOND_CREDENTIAL.to_owned() } else { refusal.to_string() };
            Denial { needs: Needs::ApiCredential, detail, refusal }
        })
    }

    /// Tells the page what its caller may do, and why not.
    pub(super) async fn describe(&self, parts: &Parts) -> View {
        let operator = self.operator(parts).await;
        let judge = |right| operator.as_ref().map_err(Denial::clone).and_then(|operator| self.judge(right, operator));
        let client = match judge(Right::Entities) {
            Ok(()) => self.client(parts).await,
            Err(denial) => Err(denial),
        };
        let verdict = |denial: Option<Denial>| Verdict { allowed: denial.is_none(), denial };
        let name = |caller: &Result<Principal, Denial>| {
            caller.as_ref().ok().map(|caller| caller.name.to_string()).filter(|name| !name.is_empty())
        };
        View {
            cluster: verdict(judge(Right::Cluster).err()),
            messages: verdict(judge(Right::Messages).err()),
            nodes: verdict(judge(Right::Nodes).err()),
            admin_principal: name(&operator),
            principal: name(&client),
            may_view_as: client.as_ref().is_ok_and(super::view_as::is_allowed),
            entities: verdict(client.err()),
            public_port: self.public_port,
            public_tls: self.has_public_tls,
            version: env!("CARGO_PKG_VERSION"),
        }
    }

    /// Authenticates the caller. An anonymous one must use a loopback name. Otherwise any web page could point its own name at this
    /// port (DNS rebinding), and would count as the console's origin.
    async fn operator(&self, parts: &Parts) -> Result<Principal, Denial> {
        let credentials = parts.headers.get_all(AUTHORIZATION).iter().map(HeaderValue::as_bytes);
        let operator = self.admin.authenticate(credentials, &guard::about(parts)).await.map_err(|refusal| {
            let missing = "the admin port needs a credential of [admin_auth], sent as Authorization: Bearer CREDENTIAL";
            let detail = if refusal == Refusal::Missing { missing.to_owned() } else { refusal.to_string() };
            Denial { needs: Needs::AdminCredential, detail, refusal }
        })?;
        if operator.name.is_empty() && !has_loopback_host(parts) {
            return Err(self.of_anonymous(FOREIGN_HOST));
        }
        Ok(operator)
    }

    fn judge(&self, right: Right, operator: &Principal) -> Result<(), Denial> {
        let forbidden = |needs, detail| Err(Denial { needs, detail, refusal: Refusal::Forbidden });
        if right == Right::Entities && self.has_public_tls && !self.has_admin_tls {
            return forbidden(Needs::Configuration, UNENCRYPTED.to_owned());
        }
        if !operator.grants.allow(right.role(), Target::Everything) {
            let needed = match right {
                Right::Cluster => "the cluster needs a credential of [admin_auth] with the role read",
                Right::Messages => {
                    "decisions, failed commands, parked messages and rollbacks need a credential of [admin_auth] with the role admin"
                }
                Right::Nodes => "changes of nodes need a credential of [admin_auth] with the role admin",
                Right::Entities => "entities need a credential of [admin_auth] with the role admin",
            };
            return match &*operator.name {
                "" => Err(self.of_anonymous(needed)),
                name => forbidden(Needs::AdminRole, format!("{needed}, which {name} lacks")),
            };
        }
        if right != Right::Cluster && operator.name.is_empty() && self.is_exposed {
            return Err(self.of_anonymous(EXPOSED));
        }
        Ok(())
    }

    /// Refuses an anonymous caller, and asks for a credential if the port takes any.
    fn of_anonymous(&self, detail: &str) -> Denial {
        let (needs, refusal) = match self.admin.is_off() {
            true => (Needs::Configuration, Refusal::Forbidden),
            false => (Needs::AdminCredential, Refusal::Missing),
        };
        Denial { needs, detail: detail.to_owned(), refusal }
    }
}

impl Right {
    fn role(self) -> Role {
        if self == Self::Cluster { Role::Read } else { Role::Admin }
    }
}

impl From<Denial> for Problem {
    fn from(denial: Denial) -> Self {
        Self::from(berth_shared::auth::Forbidden { refusal: denial.refusal, why: denial.detail })
    }
}

/// Replaces the admin port's credential by the second one. The first is never tried on the public port.
pub(super) fn use_second_credential(headers: &mut HeaderMap) {
    headers.remove(AUTHORIZATION);
    let Entry::Occupied(second) = headers.entry(SECOND_CREDENTIAL) else { return };
    let values: Vec<HeaderValue> = second.remove_entry_mult().1.collect();
    for value in values {
        headers.append(AUTHORIZATION, value);
    }
}

/// Returns whether the request names a host, and only loopback hosts.
pub(crate) fn has_loopback_host(parts: &Parts) -> bool {
    let header = parts.headers.get(HOST).map(|host| Authority::try_from(host.as_bytes()).ok());
    let named: Vec<Option<Authority>> = header.into_iter().chain(parts.uri.authority().cloned().map(Some)).collect();
    let is_local = |authority: &Authority| is_loopback(&format!("{}:0", authority.host().to_ascii_lowercase()));
    !named.is_empty() && named.iter().all(|authority| authority.as_ref().is_some_and(is_local))
}
