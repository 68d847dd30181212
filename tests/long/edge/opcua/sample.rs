//! `efctl sample` for an OPC UA server.

use ef_tests::EfctlRun;
use ef_tests::servers::opcua::OpcUaServer;
use ef_tests::table::objects;

#[test]
fn sample_lists_nodes_and_prints_a_table_with_the_certificate() {
    let server = OpcUaServer::start();
    server.write_values("Line1/Odd\n\u{1b}[31m'name", [7]);
    let work = tempfile::tempdir().expect("a temporary directory");
    let url = format!("opc.tcp://{}", server.address());
    let sample = || EfctlRun::new(work.path(), &["sample", &url, "--name", "tags"]).env("XDG_STATE_HOME", work.path());

    let login = ["--with", "username=reader", "--with", "password=${secret:right}"];
    let refused = sample().args(&login).env("EDGEFLOW_SECRET_RIGHT", "s3cret").done();
    assert!(
        refused.stderr.contains("only sent to a verified server") && refused.stderr.contains("-----END"),
        "{refused:?}"
    );
    assert!(server.read_statistics()["requests"]["ActivateSession"].is_null());

    let table = sample().done().success().stdout;
    assert!(table.contains("-- Counters/N0 (nsu=urn:plant;s=Counters/N0): Double 0.0"), "{table}");
    assert!(table.contains(server.read_certificate().trim()) && !table.contains('\u{1b}'), "{table}");

    let run = EfctlRun::sql(work.path(), &format!("{table} SELECT `value` FROM tags WHERE `value` > 0 LIMIT 1"));
    let rows = objects(&run.env("XDG_STATE_HOME", work.path()).done().success().stdout);
    assert!(rows.len() == 1 && rows[0]["value"] == 7.0, "{rows:?}");
    server.await_statistics(|statistics| statistics["sessions"] == 0 && statistics["subscriptions"] == 0);
}
