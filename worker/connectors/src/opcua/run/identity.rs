//! The certificates of both sides, and the user's login. Secrets are read again for each connection.
//!
//! Operators approve a client certificate by hand, so a generated one is kept, and shared by all jobs of a worker.

use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::opcua::options::{MessageSecurity, OpcUaServerOptions};
use crate::secrets::SecretResolver;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ef_proto::secret::SecretString;
use opcua_crypto::{KeySize, PrivateKey, X509, X509Data};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const VALID_DAYS: u32 = 20 * 365;
/// The key sizes of the security policies that are not deprecated.
const KEY_BITS: std::ops::RangeInclusive<usize> = 2048..=4096;

/// The client's certificate and key.
#[derive(Clone)]
pub struct ClientIdentity {
    pub certificate: X509,
    pub key: PrivateKey,
    /// Servers compare the URI that a client claims with the one in its certificate.
    pub application_uri: String,
    /// Where users find the certificate.
    pub origin: String,
}

/// The secrets of one connection.
pub struct SessionCredentials {
    /// None: the connection is not secured.
    pub client: Option<ClientIdentity>,
    pub pinned: Vec<X509>,
    /// The user and the password.
    pub login: Option<(SecretString, SecretString)>,
}

impl SessionCredentials {
    /// `directory` keeps a generated certificate. None: the user's state directory does.
    pub fn load(options: &OpcUaServerOptions, secrets: &SecretResolver, directory: Option<&Path>) -> Result<Self> {
        let mut credentials = SessionCredentials::load_configured(options, secrets)?;
        if options.security != MessageSecurity::None && credentials.client.is_none() {
            let directory = directory.map_or_else(find_user_directory, |directory| Ok(directory.into()))?;
            credentials.client = Some(load_generated_identity(&directory)?);
        }
        Ok(credentials)
    }

    /// Identifies the user and the password at a server. It is kept only in memory.
    pub fn hash_login(&self, url: &str) -> u64 {
        let Some((user, password)) = &self.login else { return 0 };
        ef_proto::keys::hash_bytes(format!("{url}\0{}\0{}", user.expose(), password.expose()).as_bytes())
    }

    /// Loads only what the options name. Generating a key can take a minute on a small device.
    pub fn load_configured(options: &OpcUaServerOptions, secrets: &SecretResolver) -> Result<Self> {
        let mut credentials = SessionCredentials { client: None, pinned: Vec::new(), login: None };
        if let Some(pem) = &options.server_certificates {
            credentials.pinned = parse_certificates(secrets.reveal(pem)?.expose(), "'server.cert.pem'")?;
        }
        if let Some((user, password)) = &options.login {
            credentials.login = Some((secrets.reveal(user)?, secrets.reveal(password)?));
        }
        if let Some((certificate, key)) = &options.client_identity {
            let certificate = secrets.reveal(certificate)?;
            let key = secrets.reveal(key)?;
            credentials.client = Some(parse_identity(certificate.expose(), key.expose(), "'client.cert.pem'".into())?);
        }
        Ok(credentials)
    }
}

/// Parses the first certificate of a chain. None: it is malformed, or its key is not usable.
pub fn parse_leaf(chain: &[u8]) -> Option<X509> {
    let (_, _, issuers) = split_der_element(chain)?;
    let certificate = X509::from_der(&chain[..chain.len() - issuers.len()]).ok()?;
    (certificate.to_der().is_ok() && KEY_BITS.contains(&certificate.key_length().ok()?)).then_some(certificate)
}

pub fn encode_pem(label: &str, der: &[u8]) -> String {
    let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// The blocks with this label, each None if it is malformed. Indentation is accepted, as in a string of SQL.
fn decode_pem(pem: &str, label: &str) -> Vec<Option<Vec<u8>>> {
    let decode_block = |block: &str| {
        let (base64, _) = block.split_once("-----END")?;
        STANDARD.decode(base64.split_whitespace().collect::<String>()).ok()
    };
    pem.split(&format!("-----BEGIN {label}-----")).skip(1).map(decode_block).collect()
}

fn parse_certificates(pem: &str, origin: &str) -> Result<Vec<X509>> {
    let parsed: Option<Vec<X509>> = decode_pem(pem, "CERTIFICATE").into_iter().map(|der| parse_leaf(&der?)).collect();
    parsed.filter(|certificates| !certificates.is_empty()).ok_or_else(|| {
        Error::invalid(format!(
            "{origin}: expected the PEM text of a certificate with an RSA key of 2048 to 4096 bits; \
             `openssl x509 -inform der -in FILE` converts a DER file"
        ))
    })
}

fn parse_key(pem: &str) -> Option<PrivateKey> {
    ["PRIVATE KEY", "RSA PRIVATE KEY"].into_iter().find_map(|label| {
        let der = decode_pem(pem, label).pop()??;
        PrivateKey::from_pem(encode_pem(label, &der).as_bytes()).ok()
    })
}

fn parse_identity(certificate: &str, key: &str, origin: String) -> Result<ClientIdentity> {
    let refuse = |problem: &str| Error::invalid(format!("{origin}: {problem}"));
    let certificate = parse_certificates(certificate, &origin)?.swap_remove(0);
    let key = parse_key(key).ok_or_else(|| refuse("expected its key as the PEM text of an unencrypted RSA key"))?;
    if !is_key_pair(&certificate, &key) {
        return Err(refuse("the key belongs to another certificate"));
    }

    let application_uri = find_application_uri(certificate.as_byte_string().as_ref())
        .ok_or_else(|| refuse("OPC UA needs a URI among the certificate's subject alternative names"))?;
    Ok(ClientIdentity { certificate, key, application_uri, origin })
}

fn is_key_pair(certificate: &X509, key: &PrivateKey) -> bool {
    let mut signature = vec![0; key.size()];
    let verified =
        key.sign_sha256(&[], &mut signature).and_then(|_| certificate.public_key()?.verify_sha256(&[], &signature));
    verified.unwrap_or(false)
}

fn find_application_uri(certificate: &[u8]) -> Option<String> {
    const ALTERNATIVE_NAMES_OID: &[u8] = &[0x06, 0x03, 0x55, 0x1d, 0x11];
    const OCTET_STRING: u8 = 0x04;
    const SEQUENCE: u8 = 0x30;
    const URI: u8 = 0x86;

    let extension = &certificate[memchr::memmem::find(certificate, ALTERNATIVE_NAMES_OID)?..];
    let uri = [OCTET_STRING, SEQUENCE, URI].into_iter().try_fold(extension, find_der_element)?;
    String::from_utf8(uri.into()).ok()
}

/// The content of the first of these elements that has the tag.
fn find_der_element(mut elements: &[u8], wanted: u8) -> Option<&[u8]> {
    loop {
        let (tag, content, rest) = split_der_element(elements)?;
        if tag == wanted {
            return Some(content);
        }
        elements = rest;
    }
}

/// Returns the tag and content of the first element, and the bytes after it.
fn split_der_element(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (length, rest) = match der {
        [_, length @ 0..=0x7f, rest @ ..] | [_, 0x81, length, rest @ ..] => (u16::from(*length), rest),
        [_, 0x82, high, low, rest @ ..] => (u16::from_be_bytes([*high, *low]), rest),
        _ => return None,
    };
    rest.split_at_checked(length.into()).map(|(content, rest)| (der[0], content, rest))
}

fn find_user_directory() -> Result<PathBuf> {
    let read_path = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state = read_path("XDG_STATE_HOME").or_else(|| Some(read_path("HOME")?.join(".local/state")));
    state.map(|state| state.join("edgeflow")).ok_or_else(|| {
        Error::invalid("there is no directory for a client certificate; set HOME, --state-dir or 'client.cert.pem'")
    })
}

fn load_generated_identity(directory: &Path) -> Result<ClientIdentity> {
    let path = |extension: &str| directory.join("opcua-client").with_extension(extension);
    let failed = || format!("cannot keep the client certificate in `{}`", directory.display());

    ef_store::create_directory(directory).unavailable(failed)?;
    let lock = File::create(path("lock")).unavailable(failed)?;
    lock.lock().unavailable(failed)?;

    if !path("pem").try_exists().unavailable(failed)? {
        let (certificate, key) = generate_identity()?;
        // The certificate is written last, so that it never exists without its key.
        store_private_file(&path("key"), &key).unavailable(failed)?;
        store_private_file(&path("pem"), &certificate).unavailable(failed)?;
    }

    let certificate = std::fs::read_to_string(path("pem")).unavailable(failed)?;
    let key = std::fs::read_to_string(path("key")).unavailable(failed)?;
    parse_identity(&certificate, &key, format!("`{}`", path("pem").display()))
}

fn store_private_file(path: &Path, content: &str) -> std::io::Result<()> {
    let temporary = path.with_extension("new");
    File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    ef_store::replace_file(path, &temporary, content.as_bytes())
}

/// Returns a self-signed certificate and its key, as PEM.
fn generate_identity() -> Result<(String, String)> {
    let mut host = crate::resources::host_name().unwrap_or_else(|| "localhost".into());
    host.retain(|c| c.is_ascii_alphanumeric() || "-.".contains(c));

    // The library's serial number is constant, so the name must distinguish two certificates of one host.
    let unique = format!("{:08x}", generate_random_number());
    let uri = format!("urn:{host}:edgeflow:{unique}");
    let description = X509Data {
        key_size: 2048,
        common_name: format!("EdgeFlow@{host:.50}"),
        organization: "EdgeFlow".into(),
        organizational_unit: unique,
        country: String::new(),
        state: String::new(),
        alt_host_names: X509Data::alt_host_names(&uri, Some(vec![host]), false, false, false),
        certificate_duration_days: VALID_DAYS,
    };

    let (certificate, key) = X509::cert_and_pkey(&description)
        .map_err(|error| Error::new(ErrorCode::Internal, format!("cannot generate a client certificate: {error}")))?;
    let key = key.to_der().internal(|| "cannot encode the client's key".into())?;
    Ok((encode_pem("CERTIFICATE", certificate.as_byte_string().as_ref()), encode_pem("PRIVATE KEY", key.as_bytes())))
}

pub fn generate_random_number() -> u32 {
    let mut bytes = [0; 4];
    opcua_crypto::random::bytes(&mut bytes);
    u32::from_le_bytes(bytes)
}
