//! A webhook loses no request that it has acknowledged, and enforces its token and its limits. A polled URL gives rows.

use ef_tests::recorded::difference;
use ef_tests::rows::directory;
use ef_tests::servers::ports;
use ef_tests::table::objects;
use ef_tests::web::ask;
use ef_tests::{EfctlRun, RunningEfctl};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;

const TOKEN: (&str, &str) = ("Authorization", "Token open-sesame");

fn start(work: &Path, address: &str, options: &str) -> RunningEfctl {
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '300 ms';
         CREATE TABLE bad (raw STRING, error STRING) WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'json');
         CREATE TABLE points (n BIGINT, path STRING METADATA VIRTUAL)
         WITH ('connector' = 'http', 'listen' = '{address}', 'listen.token' = '${{secret:hook}}', 'format' = 'influx', 'error.table' = 'bad'{options});
         CREATE TABLE kept (n BIGINT, path STRING) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         INSERT INTO kept SELECT * FROM points;"
    );
    let run = EfctlRun::sql(work, &sql).args(&["--state-dir", "state"]).env("EDGEFLOW_SECRET_HOOK", "open-sesame");
    let mut running = run.start().expect("efctl starts");
    running.until(|| ask(address, "GET", "/", &[], "").is_ok()).expect("it listens");
    assert!(!running.ended(), "{}", running.logged());
    running
}

#[test]
fn acknowledged_requests_are_processed_once_despite_kills() {
    let (work, address) =
        (tempfile::tempdir().expect("a temporary directory"), format!("127.0.0.1:{}", ports::free(1)[0]));
    let (mut expected, kept) = (String::new(), || objects(&directory(&work.path().join("kept"))));
    for run in 0..4 {
        let mut running = start(work.path(), &address, "");
        for n in run * 40..(run + 1) * 40 {
            assert_eq!(
                ask(&address, "POST", "/write?db=x", &[TOKEN], &format!("m n={n}i")).expect("a response").status,
                204
            );
            expected += &format!("{{\"n\":{n},\"path\":\"/write\"}}\n");
            if n % 80 == 60 {
                running.until(|| kept().len() > n).expect("a checkpoint completes");
            }
        }
    }
    let mut running = start(work.path(), &address, "");
    assert_eq!(ask(&address, "POST", "/", &[TOKEN], "m n=many").expect("a response").status, 204);
    let bad = || directory(&work.path().join("bad"));
    running.until(|| !bad().is_empty() && kept().len() >= 160).expect("all requests are processed");
    assert_eq!(difference(kept(), objects(&expected)), Ok(()));
    assert!(bad().contains("m n=many") && bad().contains("expected a value such as"), "{}", bad());
}

#[test]
fn requests_without_the_token_or_beyond_a_limit_are_refused() {
    let (work, address) =
        (tempfile::tempdir().expect("a temporary directory"), format!("127.0.0.1:{}", ports::free(1)[0]));
    let _running = start(work.path(), &address, ", 'message.max-size' = '1 kb', 'listen.max-rate' = '3'");
    let status = |method, path, headers: &[(&str, &str)], body: &str| {
        ask(&address, method, path, headers, body).expect("a response").status
    };
    assert_eq!(status("POST", "/", &[], ""), 401);
    assert_eq!(status("POST", "/?token=open", &[("Authorization", "Bearer sesame")], ""), 401);
    assert_eq!(status("GET", "/", &[TOKEN], ""), 405);
    assert_eq!(status("POST", "/", &[TOKEN], &"#".repeat(1_025)), 413);
    assert_eq!(status("PUT", "/?token=open%2Dsesame", &[], "m n=1i"), 204);
    assert!((0..1_000).any(|_| status("POST", "/", &[TOKEN], "") == 429));

    let open = "CREATE TABLE t (n INT) WITH ('connector' = 'http', 'listen' = '0.0.0.0:1', 'format' = 'json'); SELECT * FROM t";
    std::fs::write(work.path().join("open.sql"), open).expect("writable");
    let refused = EfctlRun::new(work.path(), &["explain", "open.sql"])
        .output(work.path().join("out"), work.path().join("err"))
        .done();
    assert!(refused.stderr.contains("'listen.token'"), "{}", refused.stderr);
}

/// Serves these responses, and then 304 if a request has the ETag of the last one.
fn serve(responses: &'static [(&str, &str)]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/status", listener.local_addr().expect("bound"));
    std::thread::spawn(move || {
        for (number, mut stream) in listener.incoming().flatten().enumerate() {
            let headers: Vec<String> =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let number = number.min(responses.len() - 1);
            let is_known = headers.contains(&format!("if-none-match: \"{number}\""));
            let (status, body) = if is_known { ("304 Not Modified", "") } else { responses[number] };
            let _ = write!(
                stream,
                "HTTP/1.1 {status}\r\nETag: \"{number}\"\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
        }
    });
    url
}

#[test]
fn a_url_is_read_once_or_polled_through_its_failures() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let run = |responses, options: &str| {
        let table = format!(
            "CREATE TABLE t (n INT) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json'{options})",
            serve(responses)
        );
        EfctlRun::sql(work.path(), &format!("{table}; SELECT * FROM t")).args(&["-p", "2"])
    };
    let rows = objects("{\"n\":1}\n{\"n\":2}\n");
    assert_eq!(
        difference(objects(&run(&[("200 OK", r#"[{"n":1},{"n":2}]"#)], "").done().success().stdout), rows.clone()),
        Ok(())
    );
    assert!(run(&[("404 Not Found", "")], "").done().stderr.contains("the status is 404 Not Found"));

    let responses = &[("200 OK", r#"{"n":1}"#), ("503 Busy", ""), ("200 OK", "<html>"), ("200 OK", r#"{"n":2}"#)];
    let mut running = run(responses, ", 'scan.interval' = '10 ms'").start().expect("efctl starts");
    let printed = || std::fs::read_to_string(work.path().join(".stdout")).unwrap_or_default();
    running.until(|| printed().lines().count() >= 2).expect("both rows arrive");
    ef_tests::wait::lasting(std::time::Duration::from_millis(200));
    assert_eq!(difference(objects(&printed()), rows), Ok(()), "{}", running.logged());
}
