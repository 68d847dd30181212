//! `'tls.ca.pem'` of the connectors for web services: a server is trusted if a given certificate has issued its
//! certificate or is its certificate, and otherwise gets no row.

use ef_tests::EfctlRun;
use ef_tests::servers::certificates::TestCertificates;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ServerConfig, ServerConnection, StreamOwned, SupportedProtocolVersion};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::{Arc, Mutex};

/// Starts a server that accepts every request, and returns its URL and the headers that it has received.
pub fn start_https_server(address: Ipv4Addr, certificate: &Path, key: &Path) -> (String, Arc<Mutex<String>>) {
    start_server_with_version(address, certificate, key, &rustls::version::TLS13)
}

/// The key need not be the certificate's.
fn start_server_with_version(
    address: Ipv4Addr,
    certificate: &Path,
    key: &Path,
    version: &'static SupportedProtocolVersion,
) -> (String, Arc<Mutex<String>>) {
    let provider = Arc::new(ef_store::tls::create_crypto_provider());
    let chain = vec![CertificateDer::from_pem_file(certificate).expect("a certificate")];
    let key = provider.key_provider.load_private_key(PrivateKeyDer::from_pem_file(key).expect("a key"));
    let resolver = SingleCertAndKey::from(CertifiedKey::new(chain, key.expect("ring supports it")));

    let config = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[version]);
    let config = Arc::new(config.expect("ring has it").with_no_client_auth().with_cert_resolver(Arc::new(resolver)));
    let listener = TcpListener::bind((address, 0)).expect("a free port");
    let url = format!("https://{}", listener.local_addr().expect("it is bound"));
    let headers = Arc::<Mutex<String>>::default();
    let received = headers.clone();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let connection = ServerConnection::new(config.clone()).expect("the configuration is valid");
            // A client that does not trust the certificate ends the handshake.
            let _ = answer(BufReader::new(StreamOwned::new(connection, socket)), &received);
        }
    });
    (url, headers)
}

fn answer(mut stream: BufReader<impl Read + Write>, received: &Mutex<String>) -> io::Result<()> {
    let head: Vec<String> = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    received.lock().expect("no panic").push_str(&head.join("\n"));
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    stream.read_exact(&mut vec![0; length.unwrap_or(0)])?;
    let body = r#"{"errors":false}"#;
    write!(stream.get_mut(), "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())?;
    stream.get_mut().flush()
}

#[test]
fn servers_are_verified_by_the_given_certificates() {
    let [ours, others] = [(); 2].map(|()| TestCertificates::make().expect("openssl makes them"));
    let server = |address, certificate: &Path, key: &Path| start_https_server(address, certificate, key).0;
    let issued = server(Ipv4Addr::LOCALHOST, &ours.server(), &ours.server_key());
    let self_signed = server(Ipv4Addr::LOCALHOST, &ours.authority(), &ours.authority_key());
    // The certificate does not name this loopback address.
    let misnamed = server(Ipv4Addr::new(127, 0, 0, 2), &ours.server(), &ours.server_key());
    let work = tempfile::tempdir().expect("a temporary directory");
    let http = "'connector' = 'http', 'format' = 'json', 'sink.max-retries' = '0', 'url'";
    let influxdb = "'connector' = 'influxdb', 'sink.max-retries' = '0', 'url'";
    let elasticsearch =
        "'connector' = 'elasticsearch', 'index' = 'i', 'sink.bulk-flush.backoff.max-retries' = '0', 'hosts'";
    for (options, url, trusted, refusal) in [
        (http, &issued, ours.authority(), None),
        (influxdb, &issued, ours.authority(), None),
        (elasticsearch, &issued, ours.authority(), None),
        (influxdb, &self_signed, ours.authority(), None),
        (http, &issued, others.authority(), Some("put its issuer's certificate")),
        (http, &self_signed, others.authority(), Some("or the certificate itself, in 'tls.ca.pem'")),
        (http, &misnamed, ours.authority(), Some("not valid for name")),
        (http, &misnamed, ours.server(), Some("not valid for name")),
        (http, &issued, ours.server_key(), Some("option 'tls.ca.pem': found no certificate")),
    ] {
        let sql = format!(
            "SET 'restart-strategy.type' = 'none';
             CREATE TABLE t (n INT, ts TIMESTAMP(3), PRIMARY KEY (ts) NOT ENFORCED)
             WITH ({options} = '{url}', 'tls.ca.pem' = '${{secret:ca}}');
             INSERT INTO t VALUES (1, TIMESTAMP '2026-03-14 07:00:00');"
        );
        let pem = std::fs::read_to_string(&trusted).expect("readable");
        let done = EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_CA", pem).done();
        let is_expected = refusal.map_or(done.code == Some(0), |why| done.code != Some(0) && done.stderr.contains(why));
        assert!(is_expected, "{options} with {}: {}", trusted.display(), done.stderr);
    }
}

#[test]
fn server_must_have_the_key_of_its_certificate_with_either_version_of_tls() {
    let made = TestCertificates::make().expect("openssl makes them");
    let [own, other] =
        ["own", "other"].map(|name| made.issue_version_1(name, "127.0.0.1", 2).expect("openssl makes it"));
    let pem = std::fs::read_to_string(made.authority()).expect("readable");
    let work = tempfile::tempdir().expect("a temporary directory");

    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for (certificate, key, is_accepted) in [
            (&made.server(), &made.server_key(), true),
            (&made.server(), &made.client_key(), false),
            (&own.0, &own.1, true),
            (&own.0, &other.1, false),
        ] {
            let (url, _) = start_server_with_version(Ipv4Addr::LOCALHOST, certificate, key, version);
            let sql = format!(
                "SET 'restart-strategy.type' = 'none';
                 CREATE TABLE t (n INT) WITH ('connector' = 'http', 'format' = 'json', 'sink.max-retries' = '0',
                   'url' = '{url}', 'tls.ca.pem' = '{pem}');
                 INSERT INTO t VALUES (1);"
            );

            let done = EfctlRun::sql(work.path(), &sql).done();
            let outcome = (done.code == Some(0), done.stderr.contains("its signature is wrong"));
            assert_eq!(outcome, (is_accepted, !is_accepted), "{version:?}, {}: {}", key.display(), done.stderr);
        }
    }
}

#[test]
fn object_store_is_trusted_by_its_own_certificate() {
    let [ours, others] = [(); 2].map(|()| TestCertificates::make().expect("openssl makes them"));
    let work = tempfile::tempdir().expect("a temporary directory");

    for (trusted, is_accepted) in [(others.server(), false), (ours.server(), true), (ours.authority(), true)] {
        let (url, headers) = start_https_server(Ipv4Addr::LOCALHOST, &ours.server(), &ours.server_key());
        let sql = format!(
            "SET 'restart-strategy.type' = 'none'; SET 'state.store.retry-timeout' = '1 s';
             SET 'state.store.endpoint' = '{url}';
             SET 'state.store.access-key' = 'env:EF_TEST_KEY'; SET 'state.store.secret-key' = 'env:EF_TEST_KEY';
             CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'number-of-rows' = '1'); SELECT * FROM t;"
        );
        let run = EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "s3://bucket/state"]);

        // The server is no object store, so the run fails in any case.
        let done = run.env("SSL_CERT_FILE", &trusted).env("EF_TEST_KEY", "test-key").done();
        let has_request = headers.lock().expect("no panic").contains("/bucket");
        let outcome = (has_request, done.stderr.contains("invalid peer certificate"));
        assert_eq!(outcome, (is_accepted, !is_accepted), "{}: {}", trusted.display(), done.stderr);
    }
}
