//! Tests TLS connections and the Unix socket: how the coordinator is verified, and the errors when verification fails.

use super::super::fake::access::{coordinator, now_ms};
use super::*;
use ef_proto::wire::generated::access::{Caller, WhoAmIRequest};
use ef_tls::{AccessToken, CertificateAuthority, TokenSecret};

fn authority() -> CertificateAuthority {
    CertificateAuthority::new("c1".into(), now_ms()).expect("made")
}

fn token(root: Option<Fingerprint>) -> AccessToken {
    AccessToken { root, id: "t1".into(), secret: TokenSecret::new().expect("random") }
}

/// Starts a coordinator with a certificate from this authority, which accepts only this token.
fn cluster(authority: &CertificateAuthority, token: &AccessToken) -> Fake {
    Fake::start_with(Some(coordinator(authority)), None, |world| {
        world.access.bearer = Some(format!("Bearer {}", token.reveal()));
        world.access.caller = Caller { name: "ada".into(), role: "admin".into(), ..Caller::default() };
    })
}

async fn ask(url: &str, token: Option<&AccessToken>, roots: Option<String>) -> Result<String, Error> {
    let client = Client::open(url, Options { insecure: false, token: token.cloned(), roots })?;
    Ok(client.who_am_i(WhoAmIRequest {}).await?.name)
}

#[tokio::test]
async fn coordinator_is_known_by_the_root_that_the_token_names() {
    let authority = authority();
    let own = token(Some(authority.root().expect("readable")));
    let fake = cluster(&authority, &own);
    assert_eq!(ask(&fake.url, Some(&own), None).await, Ok("ada".into()));
    let client = Client::open(&fake.url, Options { token: Some(own.clone()), ..Options::default() }).expect("a URL");
    client.list_jobs(ListJobsRequest {}).await.expect("the token comes with each call");
    // A token with a different secret is rejected.
    let error = ask(&fake.url, Some(&token(own.root)), None).await.expect_err("not known");
    assert_eq!(error.code, ErrorCode::Denied);
    assert!(error.message.ends_with(&format!("log in with efctl login {}", fake.url)), "{error}");
    let foreign = token(Some(super::tls::authority().root().expect("readable")));
    let error = ask(&fake.url, Some(&foreign), None).await.expect_err("another cluster");
    assert!(error.message.contains("does not belong to the cluster that issued the token"), "{error}");
    assert!(!error.message.contains(&foreign.secret.reveal()) && !is_unreachable(&error), "{error}");
}

#[tokio::test]
async fn coordinator_with_a_certificate_from_outside_is_known_by_its_host_name() {
    let authority = authority();
    let own = token(None);
    let fake = cluster(&authority, &own);
    assert_eq!(ask(&fake.url, Some(&own), Some(authority.trusted())).await, Ok("ada".into()));
    let error = ask(&fake.url, Some(&own), None).await.expect_err("the system does not know this root");
    assert!(error.message.contains("--ca FILE"), "{error}");
    let error = ask(&fake.url, None, None).await.expect_err("the same, and no token");
    assert!(error.message.contains("log in with efctl login https://localhost:"), "{error}");
    let other = fake.url.replace("localhost", "127.0.0.1");
    let error = ask(&other, Some(&own), Some(authority.trusted())).await.expect_err("a host that it does not name");
    assert!(error.message.contains("not valid for name"), "{error}");
}

#[tokio::test]
async fn wrong_scheme_error_names_the_right_url() {
    let authority = authority();
    let own = token(authority.root().ok());
    let encrypted = cluster(&authority, &own);
    let plain = encrypted.url.replace("https", "http");
    // The connection fails before the submit request is sent, so the error must not claim that the outcome is unknown.
    let error = Client::connect(&plain, false).expect("a URL").submit(submit()).await.expect_err("TLS is spoken there");
    let expected = format!(
        "cannot reach the coordinator at {plain}: connections to this port are encrypted; log in with efctl login {}",
        encrypted.url
    );
    assert_eq!((error.code, error.message), (ErrorCode::Invalid, expected));
    let fake = Fake::start(pumps);
    let error = ask(&fake.url.replace("http", "https"), Some(&own), None).await.expect_err("no TLS is spoken there");
    assert!(error.message.ends_with(&format!("are not encrypted; the coordinator's URL is {}", fake.url)), "{error}");
    // The token is not sent over an unencrypted connection.
    ask(&fake.url, Some(&own), None).await.expect("no login is needed");
    assert_eq!(fake.world().access.brought, None);
}

#[tokio::test]
async fn owner_of_a_data_directory_calls_through_its_socket_however_long_its_path() {
    let data = tempfile::tempdir().expect("a temporary directory");
    let long = data.path().join("a,b".repeat(60));
    std::fs::create_dir(&long).expect("writable");
    // The length limit of Unix socket paths also applies to the fake coordinator, so it binds its socket through a short path.
    let short = data.path().join("s");
    std::os::unix::fs::symlink(&long, &short).expect("writable");
    let fake = Fake::start_with(None, Some(short.join(SOCKET)), pumps);
    for path in [&short, &long, &long.join(SOCKET)] {
        let path = path.display().to_string();
        let client = Client::connect(&path, false).expect("a path");
        client.describe_job(request("pumps")).await.unwrap_or_else(|e| panic!("{path}: {e}"));
        assert_eq!((client.urls(), client.for_others()), (path, None));
    }
    drop(fake);
    let error = ask(&short.display().to_string(), None, None).await.expect_err("it has ended");
    assert!(is_unreachable(&error), "{error}");
}

#[tokio::test]
async fn new_root_is_learned_while_the_old_one_vouches_for_it() {
    let mut authority = authority();
    let own = token(authority.root().ok());
    authority.begin_replacement(now_ms()).expect("the first");
    let fake = cluster(&authority, &own);
    let client = Client::open(&fake.url, Options { token: Some(own), ..Options::default() }).expect("a URL");
    assert_eq!(client.newer_root(), None);
    client.who_am_i(WhoAmIRequest {}).await.expect("known by the old root");
    assert_eq!(client.newer_root(), authority.root().ok());
}

#[tokio::test]
async fn audit_log_resumes_after_lost_connection() {
    let fake = Fake::start(|world| {
        (1..=4).for_each(|index| world.audit(index, "ada", ""));
        world.cuts.extend([2]);
    });
    let mut lines = client(&fake).audit(1);
    let mut found = vec![];
    while let Some(line) = lines.next().await.expect("no error") {
        found.push(line.text);
    }
    let kept: Vec<String> = fake.world().access.audit[1..].iter().map(|line| line.text.clone()).collect();
    assert_eq!(found, kept);
    let world = fake.world();
    assert!(world.asked("audit")[1].contains("after: 3"), "{:?}", world.asked("audit"));
}
