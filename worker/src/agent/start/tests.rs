//! Tests the worker's startup flags: joining, restarting and invalid combinations.

use super::*;
use crate::error::ErrorCode;
use crate::testing::MockEnrolmentServer;
use std::os::unix::fs::PermissionsExt;

fn given(directory: &Path) -> WorkerStartFlags {
    WorkerStartFlags { data_dir: Some(directory.into()), ..WorkerStartFlags::default() }
}

async fn settled(given: WorkerStartFlags) -> Result<ResolvedWorkerSetup> {
    given.resolve_setup(&Arc::new(ForwardOnlyClock::new())).await
}

async fn refused(given: WorkerStartFlags, expected: &str) {
    let error = settled(given).await.err().unwrap_or_else(|| panic!("accepted, without: {expected}"));
    assert!(error.message.contains(expected), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_joins_by_one_command_and_starts_again_without_it() {
    let scratch = tempfile::tempdir().expect("a directory");
    let directory = scratch.path().join("data");
    let gatekeeper = MockEnrolmentServer::start();
    gatekeeper.state().tier = "gateway".into();
    gatekeeper.state().site = "plant-a".into();
    let address = gatekeeper.url.strip_prefix("https://").expect("an URL").to_string();
    let join = Some(gatekeeper.token.reveal());
    let first = WorkerStartFlags { join, coordinator: vec![address], id: Some("w1".into()), ..given(&directory) };
    let ready = settled(first.clone()).await.expect("let in");
    assert_eq!((ready.worker.0.as_str(), ready.tier, ready.site.as_str()), ("w1", Tier::Gateway, "plant-a"));
    assert!(ready.exchange.local_addr().ip().is_loopback(), "as the coordinator's");
    assert!(
        matches!(&ready.coordinator, CoordinatorEndpoint::Known(urls, _) if urls.urls() == [gatekeeper.url.clone()])
    );
    drop(ready);
    let file = directory.join("identity.json");
    assert_eq!(std::fs::metadata(&file).expect("there").permissions().mode() & 0o777, 0o600);
    let secret = gatekeeper.token.secret.reveal();
    assert!(!std::fs::read_to_string(&file).expect("readable").contains(&secret));
    // A worker that has joined must restart with the same flags, with no flags, and even if its token file has been deleted.
    let gone = WorkerStartFlags { join: Some(scratch.path().join("token").display().to_string()), ..given(&directory) };
    for again in [first.clone(), given(&directory), gone] {
        assert_eq!(settled(again).await.expect("it is a member").worker.0, "w1");
    }
    assert_eq!(gatekeeper.asked.borrow().len(), 1);
    for (wrong, expected) in [
        (WorkerStartFlags { id: Some("w2".into()), ..given(&directory) }, "names it `w1`"),
        (WorkerStartFlags { tier: Some(Tier::Cloud), ..given(&directory) }, "for the tier `gateway`"),
        (WorkerStartFlags { site: Some("plant-b".into()), ..given(&directory) }, "is for `plant-a`"),
    ] {
        refused(wrong, expected).await;
    }
    // A worker that is started with a different join token joins the cluster again.
    let token = AccessToken { id: "t2".into(), ..gatekeeper.token.clone() };
    let rejoining = WorkerStartFlags { join: Some(token.reveal()), id: Some("w2".into()), ..first };
    assert_eq!(settled(rejoining).await.expect("let in").worker.0, "w2");
}

#[tokio::test(flavor = "multi_thread")]
async fn token_comes_from_a_file_and_a_wrong_one_leaves_the_certificate_as_it_is() {
    let scratch = tempfile::tempdir().expect("a directory");
    let directory = scratch.path().join("data");
    let gatekeeper = MockEnrolmentServer::start();
    gatekeeper.state().site = "plant-a/*".into();
    let file = scratch.path().join("token");
    std::fs::write(&file, format!("{}\n", gatekeeper.token.reveal())).expect("writable");
    let (join, coordinator) = (Some(file.display().to_string()), vec![gatekeeper.url.clone()]);
    let joining = WorkerStartFlags { join, coordinator, ..given(&directory) };
    refused(joining.clone(), "set a matching site with --site").await;
    let ready =
        settled(WorkerStartFlags { site: Some("plant-a/line-1".into()), ..joining.clone() }).await.expect("let in");
    let name = ready.worker.0.clone();
    drop(ready);
    let stranger = AccessToken {
        id: "t2".into(),
        secret: ef_tls::TokenSecret::new().expect("random"),
        ..gatekeeper.token.clone()
    };
    let site = Some("plant-a/line-1".to_string());
    let ready = settled(WorkerStartFlags { join: Some(stranger.reveal()), site, ..joining.clone() }).await;
    assert_eq!(ready.expect("it goes on with what it has").worker.0, name);
    let (data_dir, join) = (Some(scratch.path().join("bare")), Some(stranger.reveal()));
    let error = settled(WorkerStartFlags { join, data_dir, ..joining }).await.err().expect("not let in");
    assert_eq!(error.code, ErrorCode::Denied);
    assert!(!error.message.contains(&stranger.secret.reveal()), "{error}");
    let ready = settled(WorkerStartFlags { site: Some("plant-a/line-1".into()), ..given(&directory) }).await;
    assert_eq!(ready.expect("still a member").worker.0, name);
}

#[tokio::test]
async fn invalid_flags_are_refused_before_anything_is_created() {
    let scratch = tempfile::tempdir().expect("a directory");
    let directory = scratch.path().join("data");
    let token = AccessToken { root: None, id: "t1".into(), secret: ef_tls::TokenSecret::new().expect("random") };
    let base = |coordinator: &[&str], join: Option<&str>| WorkerStartFlags {
        coordinator: coordinator.iter().map(|url| url.to_string()).collect(),
        join: join.map(String::from),
        ..given(&directory)
    };
    let text = token.reveal();
    for (wrong, expected) in [
        (base(&[], None), "ef-worker --join TOKEN HOST:PORT"),
        (base(&["coordinator:7070"], None), "give --insecure"),
        (base(&["https://coordinator"], None), "join the cluster with --join"),
        (base(&["http://127.0.0.1:1"], Some(&text)), "over https:// only"),
        (base(&["127.0.0.1:1"], Some(&text[..20])), "this is not a token"),
        (base(&["127.0.0.1:1"], Some(&text[4..])), "neither a token"),
        (
            WorkerStartFlags { data_listen: Some(([0, 0, 0, 0], 0).into()), ..base(&["127.0.0.1:1"], None) },
            "--data-listen",
        ),
    ] {
        refused(wrong, expected).await;
    }
    assert!(!directory.exists());
    refused(base(&["127.0.0.1:1"], Some(&text)), "--tls-cert").await;
}

#[tokio::test]
async fn worker_of_a_coordinator_without_tls_needs_no_token() {
    let scratch = tempfile::tempdir().expect("a directory");
    let plain = WorkerStartFlags { coordinator: vec!["http://127.0.0.1:1".into()], ..given(scratch.path()) };
    let ready = settled(plain).await.expect("as before");
    assert!(matches!(&ready.coordinator, CoordinatorEndpoint::At(urls) if urls.urls() == ["http://127.0.0.1:1"]));
    assert_eq!((ready.tier, ready.site.as_str()), (Tier::Cloud, ""));
    assert!(ready.worker.0.starts_with("worker-") && ready.exchange.local_addr().ip().is_loopback());
}
