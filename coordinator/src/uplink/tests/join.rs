//! A site joins a real coordinator, over TLS.

use super::*;
use crate::process::{CoordinatorOptions, RunningCoordinator};
use crate::security::CertificateLifetimes;
use ef_proto::placement::Tier;
use ef_proto::wire::generated::access::CreateTokenRequest;
use ef_proto::wire::generated::access::access_client::AccessClient;
use ef_tls::member::StoredIdentity;
use ef_tls::{CertificateAuthority, MemberIdentity, MemberKeyPair, TlsFiles};

/// A coordinator with TLS and a login, as on an address that other machines reach.
async fn coordinator(directory: &Path) -> RunningCoordinator {
    let any = ([127, 0, 0, 1], 0).into();
    let options = CoordinatorOptions {
        new_cluster: false,
        membership: Default::default(),
        listen: any,
        http: Some(any),
        insecure: false,
        tls: true,
        certificates: None,
        names: Vec::new(),
        lives: CertificateLifetimes::default(),
        data_dir: directory.into(),
        config: crate::leader::LeaderConfig::new(directory.join("state").display().to_string()),
        clock: Arc::new(now_ms),
        wall: Arc::new(now_ms),
        nonce: 1,
        parent: None,
        local: None,
        inside: None,
        shared_secrets: Default::default(),
        upgrades: None,
    };
    RunningCoordinator::start(options).await.expect("it starts")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn site_joins_by_a_token_that_is_for_its_name() {
    let scratch = tempfile::tempdir().expect("a directory");
    let above = coordinator(scratch.path()).await;
    let socket = ClientTransport::Socket(scratch.path().join("admin.sock").into());
    let channel = socket.connect(&Endpoint::from_static("http://above")).await.expect("it listens");
    let mut admin = AccessClient::new(channel);
    let grants = CreateTokenRequest {
        role: "site".into(),
        tier: "regional".into(),
        site: "plant-a/*".into(),
        ..CreateTokenRequest::default()
    };
    let token = timeout(PATIENCE, async {
        loop {
            // The coordinator has just started and may not be the leader yet.
            match admin.create_token(grants.clone()).await {
                Ok(token) => return token.into_inner().text,
                Err(_) => tokio::task::yield_now().await,
            }
        }
    });
    let token = token.await.expect("in time");
    let address = above.ready.split(['=', ' ']).nth(2).expect("ready grpc=ADDRESS").to_string();
    let given = |site: &str| ParentFlags {
        parent: vec![address.clone()],
        join: Some(token.clone()),
        site: Some(site.into()),
        ..ParentFlags::default()
    };
    let (one, other) = (scratch.path().join("one"), scratch.path().join("other"));
    let refused = given("plant-b").settle(&other, 1).await.err().expect("another plant");
    assert!(refused.code == ErrorCode::Denied && refused.message.contains("for the site `plant-a/*`"), "{refused}");
    let site = settled(given("plant-a/line 3"), &one).await;
    assert_eq!((site.tier, site.urls), (Tier::Regional, vec![format!("https://{address}")]));
    let kept = StoredIdentity::load(&one.join("parent")).expect("readable");
    assert_eq!(kept.identity(MemberRole::Site).expect("a site").name, "plant-a/line 3");
    // Restart the site without flags while its parent is down.
    above.stop().await;
    assert_eq!(settled(ParentFlags::default(), &one).await.site, "plant-a/line 3");
    let renamed = ParentFlags { site: Some("plant-a/line 4".into()), ..ParentFlags::default() };
    let refused = renamed.settle(&one, 1).await.err().expect("another name");
    assert!(refused.message.contains("names it `plant-a/line 3`"), "{refused}");
    // Startup does not block on an unreachable parent, even at a site's very first start.
    settled(given("plant-a/line 5"), &other).await;
}

#[tokio::test]
async fn site_with_a_certificate_from_outside_needs_no_token() {
    let scratch = tempfile::tempdir().expect("a directory");
    let authority = CertificateAuthority::new("c1".into(), now_ms()).expect("made");
    let (key, role, name) = (MemberKeyPair::new().expect("a key"), MemberRole::Site, "plant-a".to_string());
    let identity = MemberIdentity { cluster: "c1".into(), role, name };
    let day = Duration::from_secs(24 * 3600);
    let certificate = authority.issue(&identity, &key.public(), &[], now_ms(), day).expect("issued").certificate;
    let write = |name: &str, text: &str| {
        std::fs::write(scratch.path().join(name), text).expect("writable");
        scratch.path().join(name)
    };
    let files = TlsFiles {
        certificate: write("crt", &certificate),
        key: write("key", &key.pem()),
        roots: write("ca", &authority.trusted()),
    };
    let given = |parent: &[&str], site: Option<&str>| ParentFlags {
        parent: parent.iter().map(|url| url.to_string()).collect(),
        site: site.map(String::from),
        files: Some(files.clone()),
        ..ParentFlags::default()
    };
    let wrong = given(&["cloud"], Some("plant-b")).settle(scratch.path(), 1).await.err().expect("another name");
    assert!(wrong.message.contains("names it `plant-a`"), "{wrong}");
    for again in [given(&["cloud"], Some("plant-a")), given(&[], None)] {
        let mut site = settled(again, scratch.path()).await;
        assert_eq!(site.urls, ["https://cloud:7070"]);
        assert!(site.member(&clocks(), &mut tokio::task::JoinSet::new()).await.expect("usable").is_some());
    }
    // A parent on this machine needs no certificate, even if the site has one for other connections.
    let plain = given(&["http://127.0.0.1:1"], None);
    assert!(
        settled(plain, scratch.path())
            .await
            .member(&clocks(), &mut tokio::task::JoinSet::new())
            .await
            .expect("plain")
            .is_none()
    );
}
