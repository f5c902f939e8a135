//! The handshake at the start of every connection: identities, protocol versions and compatibility, in the layout that the
//! module's header describes. With a shared secret, both sides prove that they know it without sending it (see `proof`), and
//! then switch the stream to TLS.

use std::io;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::proof::{NONCE_BYTES, Nonce, Proofs};
use super::{Class, Identity, Role, Versions};
use crate::cluster_version::{ClusterVersion, Committed};
use crate::ids::ClusterId;
use crate::net::tls::SharedKey;
use crate::seam::network::Stream;
use crate::seam::{Random, Seams};

const MAGIC: [u8; 4] = *b"BRTH";
/// First bytes of a TLS handshake, whatever its version.
const TLS_HANDSHAKE: [u8; 2] = [22, 3];
const PREFIX_BYTES: usize = 9;
const BODY_BYTES_MAX: usize = 4096;
const WELCOME: u8 = 0;
/// Ends the nonce of a side that switches to TLS after the proofs, which release 0.7.0 cannot do. The proofs cover the nonces, so
/// nobody on the path can remove the mark. The protocol version would not do, because a forged refusal lowers it.
const ENCRYPTS: &[u8] = b"BRTH-TLS";
/// Separates the secret that a side uses from a second one that it also accepts, in [`Identity::credential`].
pub(super) const SECRETS_APART: char = '\0';
/// Texts of refusals for a credential, on both sides.
const REQUIRED: &str = "a credential is required";
const WRONG: &str = "the credential is wrong";
const UNKNOWN: &str = "the peer asks for a credential, and this side has none";

/// Body of a welcome.
#[derive(Debug, Serialize, Deserialize)]
struct Greeting {
    identity: Identity,
    class: Class,
    /// Maximum size of a frame that the sender reads.
    frame_bytes_max: u32,
    /// Random for each connection. Present if the sender has a secret, and asks for a proof that the other side has it too.
    nonce: Option<Nonce>,
}

/// A message of the handshake, decoded and as the bytes that were sent.
struct Message {
    version: u16,
    body: Vec<u8>,
    bytes: BytesMut,
}

/// Description of the other side.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// Without its credential.
    pub(super) identity: Arc<Identity>,
    pub(super) class: Class,
    pub(super) frame_bytes_max: usize,
}

/// The peers that a server lets in, beyond the checks of its identity.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admits<'a> {
    /// If false, a gateway gets no answer.
    pub(super) gateways: bool,
    pub(super) committed: Option<&'a Committed>,
}

impl<'a> Admits<'a> {
    #[cfg(any(test, fuzzing))]
    pub(super) const ALL: Self = Self { gateways: true, committed: None };

    /// The version that `peer` must support. A node that is still looking for its cluster need not: it might found a second one
    /// if it could not see this one. It is refused once it has joined.
    pub(super) fn committed_for(self, peer: &Identity) -> Option<&'a Committed> {
        self.committed.filter(|_| peer.role != Role::Node || peer.cluster.is_some_and(ClusterId::is_founded))
    }
}

/// Reason for refusing a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RefusalCode {
    /// The two speak no version in common.
    Version = 1,
    /// Both know their cluster, and it is not the same.
    Cluster = 2,
    /// The credential is missing or wrong.
    Credential = 3,
    /// The server has as many connections as it allows.
    TooManyConnections = 4,
    /// The greeting is invalid.
    Greeting = 5,
    /// One side is older than the version that the cluster has committed.
    Outdated = 6,
    /// A reason that this version does not know.
    Other = 255,
}

/// A refused connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {line}", if *by_peer { "the peer refused" } else { "refused the peer" })]
pub struct Refusal {
    pub code: RefusalCode,
    pub line: String,
    /// True if the peer refused us, false if we refused it.
    pub by_peer: bool,
    /// The newest protocol version of a peer that refused us.
    pub speaks: Option<u16>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the connection broke during the handshake: {0}")]
    Stream(#[from] io::Error),
    #[error("the other side does not speak this protocol")]
    Magic,
    #[error("the other side speaks TLS, and this one does not")]
    Tls,
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// Client side: greets in its newest version and checks the answer. With a secret, both sides then prove that they have it, and
/// `stream` becomes an encrypted one.
pub(super) async fn client(
    stream: &mut Stream,
    ours: &Identity,
    class: Class,
    frame_bytes_max: usize,
    random: &dyn Random,
) -> Result<Peer, Error> {
    let (nonce, version) = (ours.credential.is_some().then(|| make_nonce(random)), ours.versions.newest);
    let asked = write(stream, version, WELCOME, &body(ours, class, frame_bytes_max, nonce)?).await?;
    let answer = read(stream, ours.versions).await?;
    if answer.version != version {
        let line = format!("the answer to a greeting of version {version} is of version {}", answer.version);
        return Err(Refusal::ours(RefusalCode::Greeting, line).into());
    }
    let greeting = greeting(&answer.body)?;
    if let Some(secret) = secrets(ours.credential.as_deref()).next() {
        if greeting.nonce.is_none() {
            return Err(Refusal::ours(RefusalCode::Credential, REQUIRED).into());
        }
        let proofs = Proofs::new(secret, &asked, &answer.bytes);
        write(stream, version, WELCOME, &proofs.of_client()).await?;
        if !proofs.is_of_server(&read(stream, ours.versions).await?.body) {
            return Err(Refusal::ours(RefusalCode::Credential, WRONG).into());
        }
        if greeting.offers_tls() {
            *stream = SharedKey::new(proofs.tls_key())?.connect(take(stream)).await?;
        }
    }
    judge(ours, version, greeting).map_err(Error::Refused)
}

/// Runs [`server`] on an accepted stream. Where TLS is optional, a client that has a certificate need not prove the secret.
pub(super) async fn accept(
    stream: Stream,
    ours: &Identity,
    frame_bytes_max: usize,
    admits: Admits<'_>,
    seams: &Seams,
) -> Result<(Stream, Peer), Error> {
    let (mut stream, is_tls) = match seams.network.optional_tls() {
        Some(tls) => tls.detect(stream).await?,
        None => (stream, false),
    };
    let ours = Identity { credential: ours.credential.clone().filter(|_| !is_tls), ..ours.clone() };
    let peer = server(&mut stream, &ours, frame_bytes_max, admits, &*seams.random).await?;
    Ok((stream, peer))
}

/// Server side: checks the greeting, and answers it with a welcome or with a refusal. With a secret, `stream` becomes an encrypted
/// one.
pub(super) async fn server(
    stream: &mut Stream,
    ours: &Identity,
    frame_bytes_max: usize,
    admits: Admits<'_>,
    random: &dyn Random,
) -> Result<Peer, Error> {
    match serve(stream, ours, frame_bytes_max, admits, random).await {
        Err(Error::Refused(refusal)) if !refusal.by_peer => {
            refuse(stream, ours.versions, &refusal).await?;
            Err(refusal.into())
        }
        greeted => greeted,
    }
}

async fn serve(
    stream: &mut Stream,
    ours: &Identity,
    frame_bytes_max: usize,
    admits: Admits<'_>,
    random: &dyn Random,
) -> Result<Peer, Error> {
    let asked = read(stream, ours.versions).await?;
    let (version, greeting) = (asked.version, greeting(&asked.body)?);
    match (&ours.credential, greeting.nonce) {
        (Some(_), None) => return Err(Refusal::ours(RefusalCode::Credential, REQUIRED).into()),
        (None, Some(_)) => return Err(Refusal::ours(RefusalCode::Credential, UNKNOWN).into()),
        (Some(_), Some(_)) | (None, None) => {}
    }
    let offers_tls = greeting.offers_tls();
    let peer = judge(ours, version, greeting)?;
    check_version(admits.committed_for(&peer.identity), peer.identity.versions.supported())?;
    if !admits.gateways && peer.identity.role == Role::Gateway {
        return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "this node does not serve gateways yet").into());
    }
    let nonce = ours.credential.is_some().then(|| make_nonce(random));
    let answer = write(stream, version, WELCOME, &body(ours, peer.class, frame_bytes_max, nonce)?).await?;
    if ours.credential.is_some() {
        let said = read(stream, ours.versions).await?.body;
        let mut proofs = secrets(ours.credential.as_deref()).map(|secret| Proofs::new(secret, &asked.bytes, &answer));
        let Some(proofs) = proofs.find(|proofs| proofs.is_of_client(&said)) else {
            return Err(Refusal::ours(RefusalCode::Credential, WRONG).into());
        };
        write(stream, version, WELCOME, &proofs.of_server()).await?;
        if offers_tls {
            *stream = SharedKey::new(proofs.tls_key())?.accept(take(stream)).await?;
        }
    }
    Ok(peer)
}

/// Takes the stream, and leaves one that has ended.
fn take(stream: &mut Stream) -> Stream {
    std::mem::replace(stream, Box::new(tokio::io::empty()))
}

/// The secret that a side uses as a client, then the second one that it also accepts, if there is one.
fn secrets(credential: Option<&str>) -> impl Iterator<Item = &str> {
    credential.into_iter().flat_map(|credential| credential.split(SECRETS_APART))
}

fn make_nonce(random: &dyn Random) -> Nonce {
    let mut nonce = [0; NONCE_BYTES];
    for part in nonce.chunks_mut(16) {
        part.copy_from_slice(&random.next_u128().to_le_bytes());
    }
    nonce[NONCE_BYTES - ENCRYPTS.len()..].copy_from_slice(ENCRYPTS);
    nonce
}

/// Sends a refusal instead of a welcome and ends the stream.
pub(super) async fn refuse(stream: &mut Stream, versions: Versions, refusal: &Refusal) -> io::Result<()> {
    let _sent = write(stream, versions.newest, refusal.code as u8, refusal.line.as_bytes()).await?;
    stream.shutdown().await
}

impl Greeting {
    fn offers_tls(&self) -> bool {
        self.nonce.is_some_and(|nonce| nonce.ends_with(ENCRYPTS))
    }
}

impl Refusal {
    pub(super) fn ours(code: RefusalCode, line: impl Into<String>) -> Self {
        Self { code, line: line.into(), by_peer: false, speaks: None }
    }
}

fn judge(ours: &Identity, version: u16, theirs: Greeting) -> Result<Peer, Refusal> {
    let Greeting { mut identity, class, frame_bytes_max, nonce: _ } = theirs;
    identity.versions = Versions::only(version);
    of_one_cluster(ours.cluster, identity.cluster)?;
    Ok(Peer { identity: Arc::new(identity), class, frame_bytes_max: frame_bytes_max as usize })
}

/// Refuses a peer that supports less than the version that the cluster has committed.
pub(super) fn check_version(committed: Option<&Committed>, supported: ClusterVersion) -> Result<(), Refusal> {
    match committed.map(Committed::get).filter(|committed| *committed > supported) {
        Some(committed) => Err(Refusal::ours(RefusalCode::Outdated, committed.refusal(supported))),
        None => Ok(()),
    }
}

/// Refuses a peer of another cluster. A side that does not know its cluster yet is accepted.
pub(super) fn of_one_cluster(ours: Option<ClusterId>, theirs: Option<ClusterId>) -> Result<(), Refusal> {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) if !ours.fits(theirs) => {
            let line = format!("this is cluster {ours}, and the peer belongs to {theirs}");
            Err(Refusal::ours(RefusalCode::Cluster, line))
        }
        _ => Ok(()),
    }
}

fn body(
    identity: &Identity,
    class: Class,
    frame_bytes_max: usize,
    nonce: Option<Nonce>,
) -> Result<bytes::Bytes, Refusal> {
    let frame_bytes_max = u32::try_from(frame_bytes_max).unwrap_or(u32::MAX);
    super::encode(&Greeting { identity: identity.clone(), class, frame_bytes_max, nonce })
        .ok()
        .filter(|body| body.len() <= BODY_BYTES_MAX)
        .ok_or_else(|| Refusal::ours(RefusalCode::Greeting, "our own identity is too long to send"))
}

/// Sends a message, and returns its bytes.
async fn write(stream: &mut Stream, version: u16, status: u8, body: &[u8]) -> io::Result<BytesMut> {
    let body = &body[..body.len().min(BODY_BYTES_MAX)];
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + body.len());
    bytes.put_slice(&MAGIC);
    bytes.put_u16_le(version);
    bytes.put_u8(status);
    bytes.put_u16_le(body.len() as u16);
    bytes.put_slice(body);
    stream.write_all(&bytes).await?;
    stream.flush().await?;
    Ok(bytes)
}

/// Receives a message of one of these versions. A refusal is an error.
async fn read(stream: &mut Stream, versions: Versions) -> Result<Message, Error> {
    let mut prefix = [0; PREFIX_BYTES];
    // A client of another protocol may send less than a prefix and wait.
    stream.read_exact(&mut prefix[..MAGIC.len()]).await?;
    if prefix[..MAGIC.len()] != MAGIC {
        return Err(if prefix.starts_with(&TLS_HANDSHAKE) { Error::Tls } else { Error::Magic });
    }
    stream.read_exact(&mut prefix[MAGIC.len()..]).await?;
    let version = u16::from_le_bytes([prefix[4], prefix[5]]);
    let status = prefix[6];
    let body_bytes = usize::from(u16::from_le_bytes([prefix[7], prefix[8]]));
    if body_bytes > BODY_BYTES_MAX {
        return Err(Refusal::ours(RefusalCode::Greeting, "the greeting is too long").into());
    }
    let mut body = vec![0; body_bytes];
    stream.read_exact(&mut body).await?;
    if status != WELCOME {
        let code = code(status);
        // A peer without a version in common cannot know what to do about that.
        let is_foreign = code == RefusalCode::Version && !versions.speak(version);
        let line = if is_foreign { versions.mismatch(version) } else { printable(&body) };
        return Err(Refusal { code, line, by_peer: true, speaks: Some(version) }.into());
    }
    if !versions.speak(version) {
        return Err(Refusal::ours(RefusalCode::Version, versions.mismatch(version)).into());
    }
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + body.len());
    bytes.put_slice(&prefix);
    bytes.put_slice(&body);
    Ok(Message { version, body, bytes })
}

fn greeting(body: &[u8]) -> Result<Greeting, Error> {
    super::decode(body).map_err(|_| Refusal::ours(RefusalCode::Greeting, "the greeting is not an identity").into())
}

fn code(status: u8) -> RefusalCode {
    match status {
        1 => RefusalCode::Version,
        2 => RefusalCode::Cluster,
        3 => RefusalCode::Credential,
        4 => RefusalCode::TooManyConnections,
        5 => RefusalCode::Greeting,
        6 => RefusalCode::Outdated,
        _ => RefusalCode::Other,
    }
}

/// Removes control characters, so that a peer's text cannot forge lines in our logs. Long texts are cut.
fn printable(line: &[u8]) -> String {
    String::from_utf8_lossy(line).chars().map(|c| if c.is_control() { ' ' } else { c }).take(300).collect()
}

#[cfg(test)]
mod tests;
