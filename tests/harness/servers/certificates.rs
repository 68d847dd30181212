//! Certificates generated for one test: a private certificate authority, a local server, and a client.

use super::executables;
use crate::prerequisite::Prerequisite;
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// TLS certificates and keys for one test, in temporary PEM files that are deleted on drop. Keys are PKCS #8.
pub struct TestCertificates {
    folder: TempDir,
}

/// A minimal OpenSSL configuration: the system's default would add extensions of its own.
const DEFAULTS: &str = "[req]\ndistinguished_name = name\n[name]\n";

impl TestCertificates {
    /// Returns a message if `openssl` is not installed.
    pub fn lack() -> Option<String> {
        executables::find("openssl", "openssl").err()
    }

    pub fn make() -> Result<TestCertificates> {
        executables::find("openssl", "openssl").required();

        let made = TestCertificates { folder: tempfile::tempdir()? };
        std::fs::write(made.file("defaults"), DEFAULTS)?;
        made.certificate("ca", &["basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign"], false)?;
        let names = "subjectAltName=IP:127.0.0.1,DNS:localhost";
        made.certificate("server", &[names, "extendedKeyUsage=serverAuth,clientAuth"], true)?;
        made.certificate("client", &["subjectAltName=DNS:client", "extendedKeyUsage=clientAuth"], true)?;
        // Kafka needs the server's private key and certificate in one file.
        let both = [made.server_key(), made.server()].map(std::fs::read_to_string);
        std::fs::write(made.server_key_and_certificate(), both.into_iter().collect::<std::io::Result<String>>()?)?;
        Ok(made)
    }

    /// Creates a self-signed certificate as PostgreSQL's manual does: a CA, with the host only in its common name.
    /// Returns the certificate and its key.
    pub fn self_signed(&self, host: &str) -> Result<(PathBuf, PathBuf)> {
        self.certificate(host, &["basicConstraints=critical,CA:TRUE"], false)?;
        Ok((self.file(&format!("{host}.crt")), self.file(&format!("{host}.key"))))
    }

    /// Issues a certificate of X.509 version 1 with an RSA key, as Mosquitto's manual does. It is valid for `days`, and has the
    /// host only in its common name. Returns the certificate and its key.
    pub fn issue_version_1(&self, name: &str, host: &str, days: i32) -> Result<(PathBuf, PathBuf)> {
        for arguments in [
            format!(
                "req -new -config defaults -newkey rsa:2048 -nodes -subj /CN={host} -keyout {name}.key -out {name}.csr"
            ),
            format!("x509 -req -in {name}.csr -CA ca.crt -CAkey ca.key -CAcreateserial -days {days} -out {name}.crt"),
        ] {
            let done = Command::new("openssl").current_dir(self.folder.path()).args(arguments.split(' ')).output()?;
            ensure!(done.status.success(), "openssl made no certificate: {}", String::from_utf8_lossy(&done.stderr));
        }
        Ok((self.file(&format!("{name}.crt")), self.file(&format!("{name}.key"))))
    }

    /// Issues a coordinator's certificate with these extended key usages, and returns the flags for it.
    pub fn issue_for_coordinator(&self, name: &str, usages: &str) -> Result<Vec<String>> {
        let names = format!("subjectAltName=IP:127.0.0.1,URI:edgeflow://tests/coordinator/{name}");
        self.certificate(name, &[&names, &format!("extendedKeyUsage={usages}")], true)?;

        let files = [("cert", format!("{name}.crt")), ("key", format!("{name}.key")), ("ca", "ca.crt".into())];
        Ok(files.map(|(flag, file)| format!("--tls-{flag}={}", self.file(&file).display())).into())
    }

    pub fn authority(&self) -> PathBuf {
        self.file("ca.crt")
    }

    /// The key of the authority, with which a server can present that self-signed certificate as its own.
    pub fn authority_key(&self) -> PathBuf {
        self.file("ca.key")
    }

    /// The server's certificate, valid for 127.0.0.1 and localhost.
    pub fn server(&self) -> PathBuf {
        self.file("server.crt")
    }

    pub fn server_key(&self) -> PathBuf {
        self.file("server.key")
    }

    pub fn server_key_and_certificate(&self) -> PathBuf {
        self.file("server.pem")
    }

    pub fn client(&self) -> PathBuf {
        self.file("client.crt")
    }

    pub fn client_key(&self) -> PathBuf {
        self.file("client.key")
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn certificate(&self, name: &str, extensions: &[&str], by_authority: bool) -> Result<()> {
        let folder: &Path = self.folder.path();
        let program = executables::find("openssl", "openssl").map_err(anyhow::Error::msg)?;
        let mut command = Command::new(program);
        command.current_dir(folder).stdin(Stdio::null()).args(["req", "-x509", "-config", "defaults", "-days", "2"]);
        command.args(["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]);
        command.args(["-subj", &format!("/O=EdgeFlow tests/CN={name}")]);
        command.args(["-keyout", &format!("{name}.key"), "-out", &format!("{name}.crt")]);
        command.args(extensions.iter().flat_map(|extension| ["-addext", extension]));
        if by_authority {
            command.args(["-CA", "ca.crt", "-CAkey", "ca.key"]);
        }
        let done = command.output().context("openssl does not start")?;
        ensure!(done.status.success(), "openssl made no certificate: {}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }
}
