//! Certificates, tokens and connections together, over real sockets.

use super::*;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_stream::StreamExt;
use tonic::transport::server::TcpIncoming;

const DAY: Duration = Duration::from_secs(24 * 3600);

#[expect(clippy::disallowed_methods, reason = "certificates are checked against the real clock")]
fn now_ms() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_millis() as u64
}

fn identity(role: MemberRole, name: &str) -> MemberIdentity {
    MemberIdentity { cluster: "c1".into(), role, name: name.into() }
}

fn member(authority: &CertificateAuthority, role: MemberRole, name: &str) -> TlsCredentials {
    member_until(authority, role, name, now_ms(), DAY)
}

fn member_until(
    authority: &CertificateAuthority,
    role: MemberRole,
    name: &str,
    from_ms: u64,
    life: Duration,
) -> TlsCredentials {
    let key = MemberKeyPair::new().expect("a key");
    let hosts = ["localhost".to_string(), "127.0.0.1".to_string()];
    let issued = authority.issue(&identity(role, name), &key.public(), &hosts, from_ms, life).expect("issued");
    TlsCredentials {
        certificate: issued.certificate,
        key: key.pem(),
        roots: authority.trusted(),
        issued_at_ms: from_ms,
        expires_at_ms: issued.expires_at_ms,
        by_host: false,
    }
}

/// Connects, and returns the peer as the server sees it, or the connection error.
async fn meet(server: &ReloadableCredentials, way: &ClientTransport) -> Result<PeerInfo, String> {
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let address = incoming.local_addr().expect("bound");
    let mut accepted = accept(incoming, Some((server.clone(), AlpnProtocol::Grpc)));
    let mut dialled = tokio::spawn({
        let way = way.clone();
        async move {
            let ClientTransport::Tls { config, .. } = way else { panic!("TLS only") };
            let name = rustls::pki_types::ServerName::try_from("127.0.0.1").expect("an address");
            let tcp = tokio::net::TcpStream::connect(address).await.map_err(|e| e.to_string())?;
            let mut stream =
                tokio_rustls::TlsConnector::from(config).connect(name, tcp).await.map_err(|e| e.to_string())?;
            let mut byte = [0];
            // In TLS 1.3, a client learns that its certificate was rejected only at its first read after the handshake.
            stream.read_exact(&mut byte).await.map_err(|e| e.to_string())?;
            Ok::<(), String>(())
        }
    });
    tokio::select! {
        Some(Ok(mut stream)) = accepted.next() => {
            let peer = stream.peer();
            stream.write_all(&[1]).await.expect("the client reads");
            stream.flush().await.expect("the client reads");
            dialled.await.expect("no panic")?;
            Ok(peer)
        }
        ended = &mut dialled => Err(ended.expect("no panic").expect_err("the server has not accepted it")),
    }
}

#[tokio::test]
async fn members_accept_each_other_and_reject_other_clusters() {
    let (own, foreign) = (
        CertificateAuthority::new("c1".into(), now_ms()).expect("made"),
        CertificateAuthority::new("c2".into(), now_ms()).expect("made"),
    );
    let coordinator = ReloadableCredentials::new(member(&own, MemberRole::Coordinator, "1")).expect("usable");
    let worker = ReloadableCredentials::new(member(&own, MemberRole::Worker, "w1")).expect("usable");
    let stranger = ReloadableCredentials::new(member(&foreign, MemberRole::Worker, "w1")).expect("usable");
    let peer = meet(&coordinator, &worker.way(MemberRole::Coordinator)).await.expect("they meet");
    assert_eq!(peer.how, PeerTransport::Tls(Some(identity(MemberRole::Worker, "w1"))));
    let error = meet(&coordinator, &worker.way(MemberRole::Worker)).await.expect_err("a coordinator is no worker");
    assert!(error.contains("not valid for name"), "{error}");
    meet(&coordinator, &stranger.way(MemberRole::Coordinator)).await.expect_err("another cluster");
}

#[tokio::test]
async fn server_receives_the_host_name_as_sni() {
    let authority = CertificateAuthority::new("c1".into(), now_ms()).expect("made");
    let coordinator = ReloadableCredentials::new(member(&authority, MemberRole::Coordinator, "1")).expect("usable");
    let site = ReloadableCredentials::new(member(&authority, MemberRole::Site, "plant-a")).expect("usable");
    let pinned = PinnedTransport::new(authority.root().expect("readable")).expect("made");
    for way in [site.way(MemberRole::Coordinator), pinned.way] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("bound").port();
        let acceptor = tokio_rustls::TlsAcceptor::from(coordinator.get().server(AlpnProtocol::Grpc));
        let told = tokio::spawn(async move {
            let (tcp, _) = listener.accept().await.expect("somebody dials");
            let stream = acceptor.accept(tcp).await.expect("the client knows the coordinator");
            stream.get_ref().1.server_name().map(String::from)
        });
        let url = format!("https://localhost:{port}");
        let endpoint = tonic::transport::Endpoint::from_shared(url).expect("a URL");
        // Ignore the client's result: connecting may fail, because the server may already have closed the connection.
        let _ = way.connect(&endpoint).await;
        assert_eq!(told.await.expect("no panic").as_deref(), Some("localhost"));
    }
}

/// The certificate's serial number, which follows its version field.
fn serial(credentials: &TlsCredentials) -> Vec<u8> {
    let certificate = &credentials.chain().expect("readable")[0];
    let [2, length, serial @ ..] = &certificate[13..] else { panic!("{certificate:02x?}") };
    serial[..usize::from(*length)].to_vec()
}

#[test]
fn each_certificate_of_a_key_has_a_number_of_its_own() {
    let authority = CertificateAuthority::new("c1".into(), now_ms()).expect("made");
    let key = MemberKeyPair::new().expect("a key");
    let issue = || {
        let issued = authority.issue(&identity(MemberRole::Coordinator, "1"), &key.public(), &[], now_ms(), DAY);
        serial(&TlsCredentials { certificate: issued.expect("issued").certificate, ..TlsCredentials::default() })
    };
    let numbers: std::collections::BTreeSet<Vec<u8>> = (0..20).map(|_| issue()).collect();
    assert_eq!(numbers.len(), 20);
    assert!(numbers.iter().all(|number| number.len() == 16 && number[0] < 0x80), "{numbers:02x?}");
}

#[tokio::test]
async fn wrong_clock_at_issue_time_locks_no_member_out() {
    let (now, year_ms) = (now_ms(), 365 * 86_400_000);
    // Each test case has the certificate authority's clock at two moments: when it created its root, and when it issued
    // the certificate.
    for (made, issued) in [(now, 0), (0, now), (now + year_ms, now), (now + year_ms, 0)] {
        let authority = CertificateAuthority::new("c1".into(), made).expect("made");
        let coordinator =
            ReloadableCredentials::new(member_until(&authority, MemberRole::Coordinator, "1", issued, DAY))
                .expect("usable");
        let worker = ReloadableCredentials::new(member(&authority, MemberRole::Worker, "w1")).expect("usable");
        let met = meet(&coordinator, &worker.way(MemberRole::Coordinator)).await;
        met.unwrap_or_else(|error| panic!("the root of {made}, the certificate of {issued}: {error}"));
    }
}

#[tokio::test]
async fn expired_certificate_is_refused_and_a_clock_that_starts_in_1970_does_no_harm() {
    let own = CertificateAuthority::new("c1".into(), now_ms() - 9 * 86_400_000).expect("made");
    let coordinator = ReloadableCredentials::new(member(&own, MemberRole::Coordinator, "1")).expect("usable");
    let old = member_until(&own, MemberRole::Worker, "w1", now_ms() - 8 * 86_400_000, 7 * DAY);
    let old = ReloadableCredentials::new(old).expect("usable");
    meet(&coordinator, &old.way(MemberRole::Coordinator)).await.expect_err("it has expired");
    let late = current::ClampedClock(u64::from(u32::MAX));
    let shown = rustls::time_provider::TimeProvider::current_time(&late).expect("a time");
    assert_eq!(shown.as_secs(), u64::from(u32::MAX));
}

#[tokio::test]
async fn root_is_replaced_while_each_member_knows_one_of_both() {
    let mut authority = CertificateAuthority::new("c1".into(), now_ms()).expect("made");
    let first = authority.root().expect("readable");
    let before = member(&authority, MemberRole::Worker, "before");
    authority.begin_replacement(now_ms()).expect("the first");
    assert!(authority.begin_replacement(now_ms()).is_err(), "one at a time");
    let after = member(&authority, MemberRole::Worker, "after");
    let coordinator = ReloadableCredentials::new(member(&authority, MemberRole::Coordinator, "1")).expect("usable");
    let (before, after) =
        (ReloadableCredentials::new(before).expect("usable"), ReloadableCredentials::new(after).expect("usable"));
    for (server, client, role) in [
        (&coordinator, &before, MemberRole::Coordinator),
        (&coordinator, &after, MemberRole::Coordinator),
        (&before, &after, MemberRole::Worker),
        (&after, &before, MemberRole::Worker),
    ] {
        meet(server, &client.way(role)).await.unwrap_or_else(|e| panic!("{role:?}: {e}"));
    }
    // Check that a client which has pinned the old root certificate learns the new one after a rotation.
    let pinned = PinnedTransport::new(first).expect("made");
    meet(&coordinator, &pinned.way).await.expect("the old root vouches for the new one");
    assert_eq!(pinned.pin.newest(), authority.root().expect("readable"));
    authority.end_replacement();
    let coordinator = ReloadableCredentials::new(member(&authority, MemberRole::Coordinator, "1")).expect("usable");
    meet(&coordinator, &before.way(MemberRole::Coordinator)).await.expect_err("it missed the replacement");
    meet(&coordinator, &after.way(MemberRole::Coordinator)).await.expect("known by the new root alone");
    let late = PinnedTransport::new(first).expect("made");
    meet(&coordinator, &late.way).await.expect("the old root still vouches for the new one");
    assert_eq!(late.pin.newest(), authority.root().expect("readable"));
    let mut replacements = 1;
    while authority.oldest_root().expect("readable").is_none() {
        authority.begin_replacement(now_ms()).expect("the last one has ended");
        authority.end_replacement();
        replacements += 1;
        let coordinator = ReloadableCredentials::new(member(&authority, MemberRole::Coordinator, "1")).expect("usable");
        let late = PinnedTransport::new(first).expect("made");
        meet(&coordinator, &late.way).await.unwrap_or_else(|e| panic!("{replacements} replacements: {e}"));
        assert_eq!(late.pin.newest(), authority.root().expect("readable"));
    }
    assert_eq!(authority.oldest_root(), Ok(Some(first)));
    authority.begin_replacement(now_ms()).expect("the last one has ended");
    let coordinator = ReloadableCredentials::new(member(&authority, MemberRole::Coordinator, "1")).expect("usable");
    let error = meet(&coordinator, &PinnedTransport::new(first).expect("made").way)
        .await
        .expect_err("it was away for too long");
    assert!(error.contains("root certificate was replaced"), "{error}");
    meet(&coordinator, &PinnedTransport::new(late.pin.newest()).expect("made").way)
        .await
        .expect("the pin has followed");
}

#[tokio::test]
async fn credentials_that_do_not_fit_leave_the_old_ones_in_force() {
    let authority = CertificateAuthority::new("c1".into(), now_ms()).expect("made");
    let (one, other) = (member(&authority, MemberRole::Worker, "w1"), member(&authority, MemberRole::Worker, "w2"));
    let current = ReloadableCredentials::new(one.clone()).expect("usable");
    let mixed = TlsCredentials { key: other.key.clone(), ..one.clone() };
    let cut = TlsCredentials { certificate: one.certificate[..200].into(), ..one.clone() };
    let empty = TlsCredentials { roots: String::new(), ..one.clone() };
    for wrong in [mixed, cut, empty] {
        let error = current.replace(wrong).expect_err("not usable");
        assert!(!error.message.contains("PRIVATE"), "{error}");
        assert_eq!(current.get().credentials, one);
    }
    current.replace(other.clone()).expect("usable");
    assert_eq!(current.get().identity.as_ref().map(|identity| identity.name.as_str()), Some("w2"));
    assert!(!format!("{other:?}").contains("PRIVATE"));
}

#[tokio::test]
async fn site_is_known_by_its_name_whatever_characters_it_has() {
    let authority = CertificateAuthority::new("c1".into(), now_ms()).expect("made");
    let coordinator = ReloadableCredentials::new(member(&authority, MemberRole::Coordinator, "1")).expect("usable");
    for name in ["plant-a/line-3", "Werk Köln/100 %/#2", &"x".repeat(200)] {
        let site = ReloadableCredentials::new(member(&authority, MemberRole::Site, name)).expect("usable");
        let peer = meet(&coordinator, &site.way(MemberRole::Coordinator)).await.expect("they meet");
        assert_eq!(peer.how, PeerTransport::Tls(Some(identity(MemberRole::Site, name))));
    }
    assert_eq!(identity(MemberRole::Worker, "w-1.a_b").uri(), "edgeflow://c1/worker/w-1.a_b");
    for wrong in ["edgeflow://c1/site/%", "edgeflow://c1/site/%4", "edgeflow://c1/site/%ff", "edgeflow://c1/site/"] {
        assert_eq!(MemberIdentity::parse(wrong), None, "{wrong}");
    }
}

#[test]
fn token_reads_back_and_shows_no_secret() {
    let token = AccessToken {
        root: Some(fingerprint(b"root")),
        id: "3f9a12cc".into(),
        secret: TokenSecret::new().expect("random"),
    };
    let text = token.reveal();
    assert_eq!(AccessToken::parse(&format!(" {text}\n")), Ok(token.clone()));
    assert!(!format!("{token:?}").contains(&token.secret.reveal()));
    let outside = AccessToken { root: None, ..token };
    assert_eq!(AccessToken::parse(&outside.reveal()), Ok(outside));
    for wrong in ["", "ef1", &text[..text.len() - 1], &text[1..], &text.replace("ef1", "ef2")] {
        let error = AccessToken::parse(wrong).expect_err(wrong);
        assert!(
            error.message.contains("efctl token create") && (wrong.len() < 4 || !error.message.contains(wrong)),
            "{error}"
        );
    }
}

#[test]
fn private_file_is_replaced_whole_and_only_its_owner_reads_it() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("identity.json");
    for text in ["one", "two"] {
        write_private(&path, text).expect("writable");
        assert_eq!(std::fs::read_to_string(&path).expect("readable"), text);
        assert_eq!(std::fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
    }
}
