//! Handshakes between two sides, and with peers that speak something else.

use proptest::prelude::*;

use super::*;
use crate::ids::{ClusterId, NodeId};
use crate::protocol::peer::Role;
use crate::seam::random::SeededRandom;

fn identity(cluster: Option<u128>, credential: Option<&str>) -> Identity {
    Identity {
        role: Role::Node,
        node: Some(NodeId(7)),
        cluster: cluster.map(ClusterId),
        software: "test".to_owned(),
        credential: credential.map(str::to_owned),
        versions: Versions::only(5),
    }
}

fn streams() -> (Stream, Stream) {
    let (a, b) = tokio::io::duplex(64 * 1024);
    (Box::new(a), Box::new(b))
}

fn random() -> SeededRandom {
    SeededRandom::new(7)
}

async fn greet(client_is: Identity, server_is: Identity) -> (Result<Peer, Error>, Result<Peer, Error>) {
    let (mut a, mut b) = streams();
    let (one, other) = (random(), SeededRandom::new(8));
    tokio::join!(
        client(&mut a, &client_is, Class::Bulk, 1000, &one),
        server(&mut b, &server_is, 2000, Admits::ALL, &other)
    )
}

fn refusal(result: Result<Peer, Error>) -> (RefusalCode, bool) {
    match result {
        Err(Error::Refused(refusal)) => (refusal.code, refusal.by_peer),
        other => panic!("not a refusal: {other:?}"),
    }
}

#[tokio::test]
async fn both_sides_learn_who_the_other_is_but_not_its_credential() {
    let (client, server) = greet(identity(None, Some("s")), identity(Some(1), Some("s"))).await;
    let (client, server) = (client.unwrap(), server.unwrap());
    assert_eq!(*client.identity, identity(Some(1), None));
    assert_eq!(*server.identity, identity(None, None));
    assert_eq!((server.class, client.frame_bytes_max, server.frame_bytes_max), (Class::Bulk, 2000, 1000));
}

#[tokio::test]
async fn both_sides_name_the_same_refusal() {
    for (ours, theirs, code) in [
        (identity(Some(1), None), identity(Some(2), None), RefusalCode::Cluster),
        (identity(None, Some("wrong")), identity(None, Some("right")), RefusalCode::Credential),
        (identity(None, None), identity(None, Some("right")), RefusalCode::Credential),
        (identity(None, Some("s")), identity(None, None), RefusalCode::Credential),
    ] {
        let (client, server) = greet(ours, theirs).await;
        assert_eq!(refusal(client), (code, true));
        assert_eq!(refusal(server), (code, false));
    }
}

/// A secret is rotated in three steps, and pods of consecutive steps accept each other.
#[tokio::test]
async fn a_secret_is_replaced_without_a_stop() {
    let steps = ["old", "old\0new", "new\0old", "new"];
    for (one, other) in steps.iter().zip(&steps[1..]).flat_map(|(one, other)| [(one, other), (other, one)]) {
        let (asked, served) = greet(identity(None, Some(one)), identity(None, Some(other))).await;
        assert!(asked.is_ok() && served.is_ok(), "{one:?} asks {other:?}: {asked:?} {served:?}");
    }
    let (asked, _) = greet(identity(None, Some("new")), identity(None, Some("old"))).await;
    assert_eq!(refusal(asked).0, RefusalCode::Credential);
}

#[tokio::test]
async fn installations_are_strangers_before_they_have_a_cluster() {
    let [shop, bank] = ["shop", "bank"].map(ClusterId::of_installation);
    let of_shop = ClusterId::new(Some(shop), 0);
    for (ours, theirs, is_one) in [
        (Some(shop), Some(shop), true),
        (Some(shop), Some(of_shop), true),
        (Some(of_shop), None, true),
        (Some(shop), Some(bank), false),
        (Some(bank), Some(of_shop), false),
        (Some(ClusterId::new(Some(shop), 7)), Some(of_shop), false),
        (Some(shop), Some(ClusterId(7)), false),
    ] {
        let id = |cluster: Option<ClusterId>| identity(cluster.map(|cluster| cluster.0), None);
        let (asked, served) = greet(id(ours), id(theirs)).await;
        assert_eq!((asked.is_ok(), served.is_ok()), (is_one, is_one), "{ours:?} {theirs:?}");
    }
}

const PRIVATE: &[u8; 16] = b"a private record";

/// Sends [`PRIVATE`] in both directions.
async fn exchange(a: &mut Stream, b: &mut Stream) {
    for stream in [&mut *a, &mut *b] {
        stream.write_all(PRIVATE).await.unwrap();
        stream.flush().await.unwrap();
    }
    for stream in [a, b] {
        let mut received = [0; PRIVATE.len()];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, PRIVATE);
    }
}

/// Records the handshake of two sides with a secret and a message of each, the client's bytes first.
async fn overheard(secret: &str) -> (Vec<u8>, Vec<u8>) {
    let ((mut a, mut to_a), (mut b, mut to_b)) = (streams(), streams());
    let (one, other) = (random(), SeededRandom::new(8));
    let (ours, theirs) = (identity(None, Some(secret)), identity(None, Some(secret)));
    let (mut from_a, mut from_b) = (Vec::new(), Vec::new());
    let pass_on = async {
        let (mut buffer, mut other) = ([0; 4096], [0; 4096]);
        loop {
            tokio::select! {
                biased;
                read = to_a.read(&mut buffer) => match read.unwrap() {
                    0 => return,
                    n => {
                        from_a.extend_from_slice(&buffer[..n]);
                        to_b.write_all(&buffer[..n]).await.unwrap();
                    }
                },
                read = to_b.read(&mut other) => {
                    let n = read.unwrap();
                    from_b.extend_from_slice(&other[..n]);
                    to_a.write_all(&other[..n]).await.unwrap();
                }
            }
        }
    };
    let talk = async {
        let greeted = tokio::join!(
            client(&mut a, &ours, Class::Data, 300, &one),
            server(&mut b, &theirs, 300, Admits::ALL, &other)
        );
        assert!(greeted.0.is_ok() && greeted.1.is_ok());
        exchange(&mut a, &mut b).await;
        drop(a);
    };
    tokio::join!(pass_on, talk);
    (from_a, from_b)
}

#[tokio::test]
async fn the_secret_and_the_traffic_stay_private() {
    let secret = "correct horse battery staple";
    let (from_client, from_server) = overheard(secret).await;
    for bytes in [&from_client, &from_server] {
        // TLS follows a prefix, a greeting without a secret, a nonce, and a prefix with a proof.
        assert!(bytes[9 + 13 + 32 + 9 + 32..].starts_with(&TLS_HANDSHAKE));
        for hidden in [secret.as_bytes(), PRIVATE] {
            assert!(!bytes.windows(8).any(|part| hidden.windows(8).any(|of_hidden| of_hidden == part)));
        }
    }
}

/// Release 0.7.0 sends a nonce without the mark, and frames right after the proofs.
#[tokio::test]
async fn a_peer_without_tls_is_still_met() {
    let ours = identity(None, Some("s"));
    let random = random();
    let welcome = body(&ours, Class::Data, 300, Some([7; NONCE_BYTES])).unwrap();

    let (mut a, mut b) = streams();
    let old_client = async {
        let asked = write(&mut a, 5, WELCOME, &welcome).await.unwrap();
        let proofs = Proofs::new("s", &asked, &read(&mut a, ours.versions).await.unwrap().bytes);
        write(&mut a, 5, WELCOME, &proofs.of_client()).await.unwrap();
        assert!(proofs.is_of_server(&read(&mut a, ours.versions).await.unwrap().body));
    };
    tokio::join!(old_client, server(&mut b, &ours, 300, Admits::ALL, &random)).1.unwrap();
    exchange(&mut a, &mut b).await;

    let (mut a, mut b) = streams();
    let old_server = async {
        let asked = read(&mut b, ours.versions).await.unwrap().bytes;
        let proofs = Proofs::new("s", &asked, &write(&mut b, 5, WELCOME, &welcome).await.unwrap());
        assert!(proofs.is_of_client(&read(&mut b, ours.versions).await.unwrap().body));
        write(&mut b, 5, WELCOME, &proofs.of_server()).await.unwrap();
    };
    tokio::join!(old_server, client(&mut a, &ours, Class::Data, 300, &random)).1.unwrap();
    exchange(&mut a, &mut b).await;
}

#[tokio::test]
async fn what_was_overheard_proves_nothing_on_another_connection() {
    let (from_client, from_server) = overheard("s").await;
    let (mut a, mut b) = streams();
    a.write_all(&from_client).await.unwrap();
    // This server draws another nonce than the recorded one.
    let greeted = server(&mut b, &identity(None, Some("s")), 300, Admits::ALL, &SeededRandom::new(9)).await;
    assert_eq!(refusal(greeted), (RefusalCode::Credential, false));
    let (mut a, mut b) = streams();
    b.write_all(&from_server).await.unwrap();
    let greeted = client(&mut a, &identity(None, Some("s")), Class::Data, 300, &SeededRandom::new(9)).await;
    assert_eq!(refusal(greeted), (RefusalCode::Credential, false));
}

#[tokio::test]
async fn a_greeting_that_was_changed_on_the_way_is_refused() {
    // The node id of the sender, and the end of the mark that offers TLS.
    change_greeting(11, 7).await;
    change_greeting(53, b'S').await;
}

async fn change_greeting(at: usize, was: u8) {
    let (mut a, mut to_a) = streams();
    let (mut to_b, mut b) = streams();
    let (one, other) = (random(), SeededRandom::new(8));
    let ours = identity(None, Some("s"));
    let change = async {
        let mut greeting = [0; 54];
        to_a.read_exact(&mut greeting).await.unwrap();
        assert_eq!(std::mem::replace(&mut greeting[at], 8), was);
        to_b.write_all(&greeting).await.unwrap();
        tokio::io::copy_bidirectional(&mut to_a, &mut to_b).await
    };
    let talk = async {
        let (client, server) = tokio::join!(
            client(&mut a, &ours, Class::Data, 300, &one),
            server(&mut b, &ours, 300, Admits::ALL, &other)
        );
        drop((a, b));
        (refusal(client), refusal(server))
    };
    let (refusals, _) = tokio::join!(talk, change);
    assert_eq!(refusals, ((RefusalCode::Credential, true), (RefusalCode::Credential, false)));
}

#[tokio::test]
async fn who_speaks_tls_is_told_apart() {
    let (mut a, mut b) = streams();
    a.write_all(&[22, 3, 1, 0, 200, 1]).await.unwrap();
    let greeted = server(&mut b, &identity(None, None), 100, Admits::ALL, &random()).await;
    assert!(matches!(greeted, Err(Error::Tls)));
}

/// An identity of the next release.
fn successor() -> Identity {
    Identity { versions: Versions { oldest: 5, newest: 6 }, ..identity(None, Some("s")) }
}

#[tokio::test]
async fn a_server_speaks_the_version_of_a_client_of_the_release_before() {
    let (client, server) = greet(identity(None, Some("s")), successor()).await;
    assert_eq!(client.unwrap().identity.versions, Versions::only(5));
    assert_eq!(server.unwrap().identity.versions, Versions::only(5));
    let (client, server) = greet(successor(), successor()).await;
    assert_eq!(
        (client.unwrap().identity.versions, server.unwrap().identity.versions),
        (Versions::only(6), Versions::only(6))
    );
}

#[tokio::test]
async fn a_refusal_says_which_version_the_server_speaks() {
    let (client, server) = greet(successor(), identity(None, Some("s"))).await;
    let Err(Error::Refused(refusal)) = client else { panic!("{client:?}") };
    assert_eq!((refusal.code, refusal.speaks), (RefusalCode::Version, Some(5)));
    assert_eq!(self::refusal(server), (RefusalCode::Version, false));
}

#[tokio::test]
async fn releases_that_cannot_run_side_by_side_are_told_what_to_do() {
    let ways = ClusterVersion::ways_to_floor();
    let to_do =
        format!("peer protocol versions 4 and 5 are incompatible, so these releases cannot run side by side. {ways}");
    let (mut a, mut b) = streams();
    a.write_all(b"BRTH\x04\x00\x00\x03\x00???").await.unwrap();
    assert_eq!(
        refusal(server(&mut b, &identity(None, None), 100, Admits::ALL, &random()).await),
        (RefusalCode::Version, false)
    );
    let mut answer = Vec::new();
    a.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer[..7], *b"BRTH\x05\x00\x01");
    assert_eq!(std::str::from_utf8(&answer[9..]).unwrap(), to_do);
    // A refusal of version 5, as the release of commit 2963196 sends it.
    let (mut a, mut b) = streams();
    b.write_all(b"BRTH\x04\x00\x01\x37\x00this side speaks protocol version 4, and the peer 5 ...").await.unwrap();
    let greeted = client(&mut a, &identity(None, None), Class::Data, 100, &random()).await;
    let Err(Error::Refused(refusal)) = greeted else { panic!("{greeted:?}") };
    assert_eq!((refusal.by_peer, refusal.line), (true, to_do));
}

/// The wire of protocol version 5: a change here needs a new version.
#[tokio::test]
async fn a_greeting_of_version_5_has_these_bytes() {
    for (credential, expected) in [
        (None, &b"BRTH\x05\0\0\x0e\0\x01\x01\x07\x01\x01\x04test\x01\xac\x02\0"[..]),
        (Some("s"), b"BRTH\x05\0\0\x2e\0\x01\x01\x07\x01\x01\x04test\x01\xac\x02\x01"),
    ] {
        let (mut a, mut b) = streams();
        let ours = identity(Some(1), credential);
        let random = random();
        let greeting = client(&mut a, &ours, Class::Data, 300, &random);
        let read = async {
            let mut bytes = vec![0; 9 + usize::from(expected[7])];
            b.read_exact(&mut bytes).await.unwrap();
            drop(b);
            bytes
        };
        let (_, bytes) = tokio::join!(greeting, read);
        assert_eq!(&bytes[..expected.len()], expected);
        let nonce = if credential.is_some() { 32 } else { 0 };
        assert_eq!(bytes.len(), expected.len() + nonce);
        assert_eq!(bytes.ends_with(b"BRTH-TLS"), credential.is_some());
    }
}

#[test]
fn a_line_of_the_peer_cannot_write_lines_of_its_own_into_a_log() {
    assert_eq!(printable(b"a\nb\x1b[0m"), "a b [0m");
}

proptest! {
    #[test]
    fn hostile_greetings_never_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..100), magic in any::<bool>(),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let (mut a, mut b) = streams();
            if magic {
                a.write_all(b"BRTH\x05\0\0").await.unwrap();
            }
            a.write_all(&bytes).await.unwrap();
            a.shutdown().await.unwrap();
            let _ = server(&mut b, &identity(None, Some("s")), 100, Admits::ALL, &random()).await;
        });
    }
}
