//! Errors of replication. Each names the cluster that it comes from.

use std::fmt;

/// One of the two clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("the {0}: {1}")]
    Request(Side, crate::Error),
    #[error(
        "the {0} does not accept this caller ({1}); give it a credential of that cluster with the role `replicate`"
    )]
    Denied(Side, crate::Error),
    #[error(
        "the {0} has no /v1/replicas; check that its address is the public port of a gateway, without a path such as /v1, and \
         update all its programs to a release with replicated kinds"
    )]
    Unsupported(Side),
    #[error(
        "the {0} offers this caller no replicated kind; give it a credential of that cluster with the role `replicate`, and check \
         that the nodes have replicated kinds"
    )]
    NothingOffered(Side),
    #[error("the source and the target are the same cluster ({0}); give the addresses of two clusters")]
    SameCluster(String),
    #[error("the {side} has no replicated kind {kind:?} that the credential may replicate; it has [{}]", .known.join(", "))]
    MissingKind { side: Side, kind: String, known: Vec<String> },
    #[error(
        "the clusters have no replicated kind in common that the credentials may replicate; the source has [{}], and the target \
         has [{}]",
        .of_source.join(", "),
        .of_target.join(", ")
    )]
    NoKinds { of_source: Vec<String>, of_target: Vec<String> },
    #[error(
        "there are {0} replicated kinds, but one feed selects at most 64; run several connectors, each with some of the kinds"
    )]
    TooManyKinds(usize),
    #[error(
        "the source is a copy of a cluster that the target also replicates, or was started from older copies of its disks, so \
         the writes of one would replace those of the other. Start the new region empty, or restore it from an archive. If only \
         this one is left, and lost writes may stay lost, delete the entity berth-replication/{id} in the target"
    )]
    Copied { id: String },
    /// One entity could not be read or merged. The others go on, but the position waits for it.
    #[error("the {side} answers {code} for {kind}/{id}: {detail}")]
    Entity { side: Side, kind: String, id: String, code: String, detail: String },
}

impl Error {
    /// True for an outage, which needs no change of settings.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Request(_, error) => error.is_outage(),
            Self::Entity { .. } => true,
            _ => false,
        }
    }

    pub(super) fn of_request(side: Side, error: crate::Error) -> Self {
        match error.problem().map(|problem| problem.status) {
            Some(401 | 403) => Self::Denied(side, error),
            _ => Self::Request(side, error),
        }
    }

    /// The code with which a cluster has refused a request.
    pub(super) fn code(&self) -> Option<&crate::Code> {
        match self {
            Self::Request(_, error) => error.code(),
            _ => None,
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Source => "source",
            Self::Target => "target",
        })
    }
}
