//! Where this worker's secrets come from: files of a directory (`--secrets-dir`, as a Kubernetes secret is mounted),
//! then environment variables (`EDGEFLOW_SECRET_<NAME>`). Values are read each time, so a connector that resolves a
//! secret for each connection gets a rotated one. They are remembered only to be hidden, because a server may quote them.

use crate::error::{Error, ErrorCode, Result};
use crate::sync::lock;
use ef_proto::features::CLUSTER;
use ef_proto::redaction::{MASK, hide_in_logs};
use ef_proto::secret::{SecretString, SecretTemplate, check_name};
use std::io::{ErrorKind, Read};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

pub use ef_proto::redaction::HiddenSecrets;

/// Largest size of a secret. A larger file is a mistake.
const BYTES_MAX: u64 = 64 << 10;

/// Looks up secrets, such as passwords, by name: in the files of a directory, then in environment variables.
#[derive(Clone, Debug, Default)]
pub struct SecretResolver {
    directory: Option<PathBuf>,
    /// The values that this resolver and its clones have read.
    hidden: Arc<Mutex<HiddenSecrets>>,
}

impl SecretResolver {
    pub fn new(directory: Option<PathBuf>) -> SecretResolver {
        SecretResolver { directory, hidden: Arc::default() }
    }

    /// A resolver for one deployment. It hides `credentials` and what it reads itself, but no values of other jobs.
    pub fn for_deployment(&self, credentials: HiddenSecrets) -> SecretResolver {
        SecretResolver { directory: self.directory.clone(), hidden: Arc::new(Mutex::new(credentials)) }
    }

    /// Hides the secrets that have been read so far.
    pub fn hide_in_place(&self, text: &mut String) {
        lock(&self.hidden).hide_in_place(text);
    }

    /// Hides a secret, or an encoded form of one, from now on: in messages, and in this process's log.
    pub fn add_hidden_value(&self, value: &str) {
        lock(&self.hidden).add(value, MASK);
        // A standalone binary sends its log nowhere.
        if CLUSTER {
            hide_in_logs(value, MASK);
        }
    }

    /// Uses `--secrets-dir`, or else the directory that EDGEFLOW_SECRETS_DIR names.
    pub fn given(directory: Option<PathBuf>) -> SecretResolver {
        SecretResolver::new(directory.or_else(|| std::env::var_os("EDGEFLOW_SECRETS_DIR").map(PathBuf::from)))
    }

    /// Resolves the secrets in a template. Errors name the secret and where it was searched for.
    pub fn reveal(&self, template: &SecretTemplate) -> Result<SecretString> {
        template.reveal(|name| self.value(name).map_err(Failed)).map_err(|Failed(error)| error)
    }

    /// The values of the secrets in a template, to be hidden in messages.
    pub fn values(&self, template: &SecretTemplate) -> Result<Vec<String>> {
        let mut values = Vec::new();
        let revealed = template.reveal(|name| {
            let value = self.value(name).map_err(Failed)?;
            values.push(value.clone());
            Ok(value)
        });
        revealed.map(|_| values).map_err(|Failed(error)| error)
    }

    /// Reads a secret, which is hidden from now on.
    pub fn value(&self, name: &str) -> Result<String> {
        let value = self.read_value(name)?;
        self.add_hidden_value(&value);
        Ok(value)
    }

    fn read_value(&self, name: &str) -> Result<String> {
        check_name(name).map_err(|e| Error::invalid(e.to_string()))?;
        let variable = name_variable(name);
        if let Some(path) = self.directory.as_ref().map(|directory| directory.join(name)) {
            let failed = |what: String| Error::invalid(format!("secret '{name}': file {}: {what}", path.display()));
            match std::fs::File::open(&path) {
                Ok(file) => {
                    let mut text = String::new();
                    file.take(BYTES_MAX + 1).read_to_string(&mut text).map_err(|e| failed(e.to_string()))?;
                    if text.len() as u64 > BYTES_MAX {
                        return Err(failed(format!("the secret has more than {BYTES_MAX} bytes")));
                    }
                    // Editors and `echo` add a line end, which is not part of the secret.
                    let value = text.strip_suffix('\n').unwrap_or(&text);
                    return Ok(value.strip_suffix('\r').unwrap_or(value).to_owned());
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(failed(error.to_string())),
            }
        }

        match std::env::var(&variable) {
            Ok(value) => Ok(value),
            Err(_) => {
                let file = match &self.directory {
                    Some(directory) => format!("there is no file {}", directory.join(name).display()),
                    None => "no --secrets-dir is given".into(),
                };
                Err(Error::new(ErrorCode::NotFound, format!("secret '{name}': {file}, and {variable} is not set")))
            }
        }
    }
}

/// The environment variable for a secret: `mqtt-password` is in `EDGEFLOW_SECRET_MQTT_PASSWORD`.
pub fn name_variable(name: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_uppercase() } else { '_' };
    format!("EDGEFLOW_SECRET_{}", name.chars().map(plain).collect::<String>())
}

/// The error for an option value whose secret placeholders could not be resolved.
struct Failed(Error);

impl From<ef_proto::secret::TemplateError> for Failed {
    fn from(error: ef_proto::secret::TemplateError) -> Failed {
        Failed(Error::invalid(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_read_from_files_and_missing_ones_name_the_locations() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("token"), "t0p\n").expect("it is ours");
        let secrets = SecretResolver::new(Some(directory.path().into()));
        let template = SecretTemplate::parse("user:${secret:token}").expect("well-formed");
        assert_eq!(secrets.reveal(&template).expect("there").expose(), "user:t0p");
        let absent = SecretTemplate::parse("${secret:no-such}").expect("well-formed");
        let error = secrets.reveal(&absent).expect_err("absent");
        assert_eq!(error.code, ErrorCode::NotFound);
        let expected = format!(
            "secret 'no-such': there is no file {}, and EDGEFLOW_SECRET_NO_SUCH is not set",
            directory.path().join("no-such").display()
        );
        assert_eq!(error.message, expected);
    }

    #[test]
    fn huge_secret_is_refused() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(directory.path().join("big"), vec![b'x'; BYTES_MAX as usize + 1]).expect("it is ours");
        let template = SecretTemplate::parse("${secret:big}").expect("well-formed");
        let error = SecretResolver::new(Some(directory.path().into())).reveal(&template).expect_err("too big");
        assert!(error.message.contains("65536 bytes"), "{error}");
    }
}
