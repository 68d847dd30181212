//! Certificates, logins and the address guard.

use super::job::{COLUMNS, COUNTER, CopyJob, format_job};
use ef_tests::EfctlRun;
use ef_tests::servers::opcua::OpcUaServer;
use serde_json::json;
use std::fs::read_to_string;
use std::os::unix::fs::PermissionsExt;

#[test]
fn both_sides_must_trust_each_other() {
    let server = OpcUaServer::start();
    server.control(json!({"acceptClients": false}));
    let options = format!("{}, 'browse' = '{COUNTER}'", server.format_options(server.address()));
    let mut job = CopyJob::start(&format!("{options}, 'username' = 'reader', 'password' = '${{secret:wrong}}'"));
    job.await_log("check that the server trusts the client certificate");

    let generated = job.work.path().join("state/.edgeflow-durable/opcua-client");
    let certificate = read_to_string(generated.with_extension("pem")).expect("it was generated");
    let key = generated.with_extension("key");
    assert_eq!(key.metadata().expect("it was generated").permissions().mode() & 0o777, 0o600);
    server.control(json!({"trust": certificate}));
    let log = job.await_failure();
    assert!(log.contains("check 'username' and 'password'") && !log.contains("guessed"), "{log}");
    assert_eq!(server.read_statistics()["requests"]["ActivateSession"], 1, "more attempts may lock the account");

    job.sql = job.sql.replace("secret:wrong", "secret:right");
    job.restart();
    job.await_last(COUNTER, "0");

    // A table that has been read keeps its subscription while the password is corrected.
    job.sql = job.sql.replace("secret:right", "secret:wrong");
    job.restart();
    job.await_log("does not send them again for 1 min; connecting again");

    job.sql = job.sql.replace(&server.read_certificate(), &certificate);
    job.restart();
    job.await_log("is not in 'server.cert.pem'");

    let own = format!(
        "{options}, 'security' = 'sign', 'client.cert.pem' = '{certificate}', 'client.key.pem' = '${{secret:key}}'"
    );
    let work = tempfile::tempdir().expect("a temporary directory");
    let run = EfctlRun::sql(
        work.path(),
        &format!("CREATE TABLE tags ({COLUMNS}) WITH ({own}); SELECT path FROM tags LIMIT 1"),
    );
    let run = run.env("RUST_LOG", "opcua_core=trace,hex=trace");
    let done = run.env("EDGEFLOW_SECRET_KEY", read_to_string(key).expect("it is readable")).done().success();
    assert!(done.stdout.contains(COUNTER), "{done:?}");
    assert!(!done.stderr.contains("Local nonce") && !done.stderr.contains("Chunk before padding"), "{done:?}");
}

#[test]
fn address_guard_applies() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.set_nonblocking(true).expect("a socket");
    let address = listener.local_addr().expect("it is bound");
    let options = format!("'connector' = 'opcua', 'url' = 'opc.tcp://{address}', 'security' = 'none', 'browse' = '*'");

    let work = tempfile::tempdir().expect("a temporary directory");
    let run = EfctlRun::sql(work.path(), &format_job(COLUMNS, &options)).env("EDGEFLOW_DENY_PRIVATE_ADDRESSES", "1");
    let running = run.start().expect("efctl starts");
    let is_refused =
        ef_tests::wait::until(ef_tests::wait::PATIENCE, || running.logged().contains("not allowed to connect"));
    assert!(is_refused && listener.accept().is_err(), "{}", running.logged());
}
