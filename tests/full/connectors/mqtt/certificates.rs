//! The certificates that users make with `openssl`: each is accepted if `mosquitto_pub` accepts it, and a refusal names a remedy.

use super::*;
use ef_tests::servers::{TestCertificates, ports};
use std::path::PathBuf;

type KeyPair = (PathBuf, PathBuf);

/// Publishes a row to a broker with this certificate. Returns the job's error.
fn publish_with_tls(
    server: &KeyPair,
    trusted: &Path,
    client: Option<&KeyPair>,
    more_lines: &[String],
) -> Option<String> {
    let port = ports::free(1)[0];
    let mut lines = vec![
        format!("listener {port} 127.0.0.1"),
        format!("certfile {}", server.0.display()),
        format!("keyfile {}", server.1.display()),
    ];
    lines.extend_from_slice(more_lines);
    let _broker = start_broker(MosquittoOptions { lines, ..MosquittoOptions::default() });

    let read = |path: &Path| std::fs::read_to_string(path).expect("readable");
    let login = client.map(|(certificate, _)| {
        format!(", 'tls.cert.pem' = '{}', 'tls.key.pem' = '${{secret:key}}'", read(certificate))
    });
    let sql = format!(
        "SET 'restart-strategy.type' = 'none';
         CREATE TABLE t (id INT) WITH ('connector' = 'mqtt', 'url' = 'mqtts://localhost:{port}', 'topic' = 'a', 'format' = 'json',
           'tls.ca.pem' = '{}'{});
         INSERT INTO t VALUES (1);",
        read(trusted),
        login.unwrap_or_default()
    );
    let work = tempfile::tempdir().expect("a temporary directory");
    let key = client.map(|(_, key)| read(key)).unwrap_or_default();
    let done = EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_KEY", key).done();
    (done.code != Some(0)).then_some(done.stderr)
}

#[test]
fn common_certificates_of_brokers_are_accepted_and_wrong_ones_refused_with_a_remedy() {
    let [ours, others] = [(); 2].map(|()| TestCertificates::make().expect("openssl makes them"));
    let self_signed = ours.self_signed("localhost").expect("openssl makes it");
    let [version_1, misnamed, expired] =
        [("old", "localhost", 2), ("misnamed", "elsewhere", 2), ("expired", "localhost", -1)]
            .map(|(name, host, days)| ours.issue_version_1(name, host, days).expect("openssl makes it"));

    for (server, trusted, refusal) in [
        (&self_signed, self_signed.0.clone(), None),
        (&version_1, ours.authority(), None),
        (&version_1, version_1.0.clone(), None),
        (&self_signed, ours.authority(), Some("or the certificate itself, in 'tls.ca.pem'")),
        // The other CA has the same name.
        (&version_1, others.authority(), Some("its signature is wrong")),
        (&misnamed, ours.authority(), Some("only valid for elsewhere; connect by a name that it has")),
        (&expired, ours.authority(), Some("it has expired; renew it")),
        (&expired, expired.0.clone(), Some("it has expired; renew it")),
    ] {
        let error = publish_with_tls(server, &trusted, None, &[]);
        let is_expected = refusal.map_or(error.is_none(), |text| error.as_ref().is_some_and(|it| it.contains(text)));
        assert!(is_expected, "{} by {}: {error:?}", server.0.display(), trusted.display());
    }
}

#[test]
fn client_certificate_may_have_version_1_and_needs_its_key() {
    let made = TestCertificates::make().expect("openssl makes them");
    let server = (made.server(), made.server_key());
    let client = made.issue_version_1("device", "device", 2).expect("openssl makes it");
    let lines = [format!("cafile {}", made.authority().display()), "require_certificate true".into()];
    let publish = |client| publish_with_tls(&server, &made.authority(), client, &lines);

    assert_eq!(publish(Some(&client)), None);
    let mismatched = (client.0.clone(), made.client_key());
    let error = publish(Some(&mismatched)).expect("it is refused");
    assert!(error.contains("expected the key of the first certificate in 'tls.cert.pem'"), "{error}");
}
