//! A coordinator on loopback requires no login, so it must be safe from the web pages that its user visits. A page of
//! another origin cannot control it, read from it or probe its contents, either by its address or by a host name that
//! resolves to it; a same-origin page can.

use ef_tests::chromium::HeadlessChromium;
use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::rebinding;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::wait::PATIENCE;
use serde_json::Value;

const PAGE: &str = include_str!("browser/page.html");

const ENDLESS: &str = "
SET 'execution.checkpointing.interval' = '200 ms';
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
CREATE TABLE result (n BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO result SELECT n FROM numbers;";

/// The outcome of one HTTP request made by a test web page: what was requested, the result, and the body that the page
/// could read.
#[derive(Debug)]
struct PageRequestOutcome {
    what: String,
    came: String,
    text: String,
}

/// Returns the request outcomes that the test web page has posted to its web server.
fn findings(site: &MockHttpServer) -> Option<Vec<PageRequestOutcome>> {
    let requests = site.requests();
    let told = requests.iter().find(|request| request.target == "/findings")?;
    let told: Vec<Value> = serde_json::from_str(&told.body).expect("the page sends JSON");
    let text = |finding: &Value, key: &str| finding[key].as_str().expect("text").to_string();
    let finding = |f| PageRequestOutcome { what: text(f, "what"), came: text(f, "came"), text: text(f, "text") };
    Some(told.iter().map(finding).collect())
}

fn site() -> MockHttpServer {
    MockHttpServer::start(|_, request| {
        Some(match request.target.split('?').next() {
            // Close the connection, so that the test web page's later requests to the same host name open a new one.
            Some("/") => {
                MockHttpResponse::new(200, PAGE).header("content-type", "text/html").header("connection", "close")
            }
            Some("/findings") => MockHttpResponse::new(200, ""),
            _ => MockHttpResponse::new(404, ""),
        })
    })
}

/// Asserts that the given `jobs` are still running and that no other job exists.
#[track_caller]
fn assert_unharmed(cluster: &TestCluster, jobs: &[String]) {
    let listed = cluster.jobs().expect("the coordinator answers");
    let running = |job: &String| listed.iter().any(|row| row["id"] == job.as_str() && row["state"] == "RUNNING");
    assert!(listed.len() == jobs.len() && jobs.iter().all(running), "{listed:#?}");
    for job in jobs {
        let epoch = cluster.job(job).and_then(|row| row["last_checkpoint"].as_u64()).unwrap_or(0);
        cluster.wait_checkpoint(job, epoch);
    }
}

#[test]
fn local_coordinator_accepts_only_same_origin_pages() {
    let browser = HeadlessChromium::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(2));
    let jobs = ["first", "second"].map(|name| cluster.submit(name, ENDLESS, &["-p", "1"]));
    jobs.iter().for_each(|job| drop(cluster.wait_checkpoint(job, 0)));
    let visit = |origin: &str, site: &MockHttpServer, http: &str| {
        let [stop, cancel] = &jobs;
        let (tell, grpc) = (site.url(), cluster.url());
        let url = format!("{origin}/?site={tell}&http={http}&grpc={grpc}&stop={stop}&cancel={cancel}");
        let findings = browser.visit(work.path(), &url, || findings(site));
        assert_eq!(findings.len(), 39, "{findings:#?}");
        findings
    };

    // Test case: a web page of another origin sends requests to the coordinator's address.
    let other = site();
    for PageRequestOutcome { what, came, text } in visit(&other.url(), &other, &format!("http://{}", cluster.http())) {
        // The browser reports `opaque` for a response that the page may not read: the coordinator was reached.
        let expected = match what.split(' ').next() {
            _ if what.contains("edgeflow.control") => "failed",
            Some("no-cors") => "opaque",
            Some("cors") => "failed",
            Some("form") => "load",
            _ => "error",
        };
        assert_eq!((came.as_str(), text.as_str()), (expected, ""), "{what}");
    }
    assert_unharmed(&cluster, &jobs);

    // DNS rebinding: a foreign web page uses its own host name, which resolves to the coordinator once the page has loaded.
    let other = site();
    let port = rebinding::start(other.address(), cluster.http());
    for PageRequestOutcome { what, came, text } in visit(&format!("http://evil.example:{port}"), &other, "") {
        if what.contains("edgeflow.control") {
            assert_eq!((came.as_str(), text.as_str()), ("failed", ""), "{what}");
            continue;
        }
        let expected = match what.split(' ').next() {
            Some("form") => "load",
            Some("object") => "error",
            _ => "403",
        };
        assert_eq!(came, expected, "{what}: {text}");
        let told = text.contains("`evil.example` is not a name of this coordinator");
        assert_eq!(told, !what.contains("HEAD") && !what.starts_with("object"), "{what}: {text}");
    }
    assert_unharmed(&cluster, &jobs);

    // Control experiment: repeat the DNS rebinding requests with a host name that the coordinator accepts.
    let own = site();
    let port = rebinding::start(own.address(), cluster.http());
    for PageRequestOutcome { what, came, text } in visit(&format!("http://127.0.0.1:{port}"), &own, "") {
        let expected = match what.split(' ').collect::<Vec<_>>()[..] {
            _ if what.contains("edgeflow.control") => "failed",
            ["cors", .., "x-edgeflow"] | [_, "GET" | "HEAD", ..] => "200",
            ["object", path] if path.ends_with("/none") => "error",
            ["form" | "object", _] => "load",
            _ => "403",
        };
        assert_eq!(came, expected, "{what}: {text}");
    }
    cluster.wait_state(&jobs[0], "FINISHED", PATIENCE);
    cluster.wait_state(&jobs[1], "CANCELLED", PATIENCE);
    assert!(cluster.job("planted").is_some(), "{:#?}", cluster.jobs());
}
