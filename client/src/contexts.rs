//! The coordinators that the user has logged in to. The file contains tokens, so only its owner may read it.

use ef_proto::error::{Error, ErrorCode};
use ef_tls::{AccessToken, Fingerprint};
use serde::{Deserialize, Serialize};
use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// A login saved by `efctl login`: a coordinator's address and the credentials for it. Implements neither `Debug` nor
/// `Display`, so that the token's secret is never printed.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Context {
    pub name: String,
    /// The coordinator's URLs, in the syntax of `--coordinator`.
    pub coordinator: String,
    /// The full token, including its secret. None if the coordinator requires no login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// A file of root certificates, to verify a coordinator whose certificate is from an external CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
    #[serde(default)]
    pub insecure: bool,
}

impl Context {
    pub fn token(&self) -> Result<Option<AccessToken>, Error> {
        self.token.as_deref().map(AccessToken::parse).transpose()
    }

    /// Updates the saved login token, which contains the fingerprint of the root certificate to trust, to trust this
    /// root instead.
    pub fn follow(&mut self, root: Fingerprint) -> Result<(), Error> {
        if let Some(token) = self.token()? {
            self.token = Some(AccessToken { root: Some(root), ..token }.reveal());
        }
        Ok(())
    }
}

/// All logins that `efctl login` has saved, and which one is current.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contexts {
    /// The name of the saved login that commands use by default.
    #[serde(default)]
    pub current: Option<String>,
    #[serde(default)]
    pub contexts: Vec<Context>,
}

impl Contexts {
    pub fn current(&self) -> Option<&Context> {
        self.contexts.iter().find(|context| Some(&context.name) == self.current.as_ref())
    }

    pub fn find(&self, name: &str) -> Result<&Context, Error> {
        self.contexts.iter().find(|context| context.name == name).ok_or_else(|| {
            let names: Vec<&str> = self.contexts.iter().map(|context| context.name.as_str()).collect();
            let others = match names[..] {
                [] => "`efctl login URL` creates a context".into(),
                _ => format!("existing contexts: {}", names.join(", ")),
            };
            Error::new(ErrorCode::NotFound, format!("there is no context `{name}`; {others}"))
        })
    }

    /// Adds a saved login, replacing any with the same name, and makes it the default.
    pub fn keep(&mut self, context: Context) {
        self.current = Some(context.name.clone());
        match self.contexts.iter_mut().find(|other| other.name == context.name) {
            Some(other) => *other = context,
            None => self.contexts.push(context),
        }
    }

    pub fn delete(&mut self, name: &str) -> Result<(), Error> {
        self.find(name)?;
        self.contexts.retain(|context| context.name != name);
        self.current.take_if(|current| current == name);
        Ok(())
    }
}

/// The path of the file in which `efctl login` saves logins.
#[derive(Clone, Debug)]
pub struct Store(pub PathBuf);

impl Store {
    /// The user's file of saved logins, under `$XDG_CONFIG_HOME` or `~/.config`. None if neither is defined.
    pub fn of_user() -> Option<Store> {
        let from = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let below = from("XDG_CONFIG_HOME").or_else(|| from("HOME").map(|home| home.join(".config")))?;
        Some(Store(below.join("edgeflow/contexts.json")))
    }

    /// Reads the saved logins; a missing file means none. Rejects a file that other users can read, since its tokens
    /// may have leaked.
    pub fn read(&self) -> Result<Contexts, Error> {
        let path = self.0.display();
        let failed = |e: std::io::Error| Error::new(ErrorCode::Unavailable, format!("cannot read {path}: {e}"));
        let file = match File::open(&self.0) {
            Ok(file) => file,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Contexts::default()),
            Err(e) => return Err(failed(e)),
        };
        let mode = file.metadata().map_err(failed)?.permissions().mode() & 0o777;

        if mode & 0o077 != 0 {
            return Err(Error::new(
                ErrorCode::Conflict,
                format!(
                    "{path} holds tokens, and other users can open it (mode {mode:o}): restrict access with \
                     chmod 600 {}",
                    quoted(&self.0)
                ),
            ));
        }

        let text = std::io::read_to_string(file).map_err(failed)?;
        // The JSON error is safe to show: it contains only a position, never the file's tokens.
        serde_json::from_str(&text).map_err(|e| Error::corrupt(format!("{path} is not a valid contexts file: {e}")))
    }

    /// Updates the file of saved logins under a lock. If `change` fails, the file is left unchanged.
    pub fn change<T>(&self, change: impl FnOnce(&mut Contexts) -> Result<T, Error>) -> Result<T, Error> {
        let directory = self.0.parent().expect("the file is in a directory");
        let failed =
            |e: std::io::Error| Error::new(ErrorCode::Unavailable, format!("cannot use {}: {e}", directory.display()));
        DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed)?;
        let lock = File::open(directory).map_err(failed)?;
        lock.lock().map_err(failed)?;
        let mut contexts = self.read()?;
        let changed = change(&mut contexts)?;
        let text = serde_json::to_string_pretty(&contexts).expect("text, lists and maps");
        ef_tls::write_private(&self.0, &format!("{text}\n"))?;
        Ok(changed)
    }
}

/// Quotes a path for a shell.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let plain = |c: char| c.is_alphanumeric() || "/._-+".contains(c);
    if text.chars().all(plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(name: &str) -> Context {
        Context { name: name.into(), coordinator: format!("https://{name}:7070"), ..Context::default() }
    }

    #[test]
    fn contexts_are_kept_used_and_deleted_in_a_private_file() {
        let home = tempfile::tempdir().expect("a temporary directory");
        let store = Store(home.path().join("new/edgeflow/contexts.json"));
        assert!(store.read().expect("nothing there") == Contexts::default());
        for name in ["a", "b", "a"] {
            let keep = |contexts: &mut Contexts| {
                contexts.keep(context(name));
                Ok(())
            };
            store.change(keep).expect("writable");
        }
        let mode = |path: &Path| std::fs::metadata(path).expect("there").permissions().mode() & 0o777;
        assert_eq!((mode(&store.0), mode(store.0.parent().expect("one"))), (0o600, 0o700));
        let found = store.read().expect("readable");
        assert!(found.contexts.len() == 2 && found.current().is_some_and(|current| current.name == "a"));
        let error = store.change(|contexts| contexts.delete("c")).expect_err("there is none");
        assert_eq!(
            (error.code, error.message.as_str()),
            (ErrorCode::NotFound, "there is no context `c`; existing contexts: a, b")
        );
        store.change(|contexts| contexts.delete("a")).expect("there");
        let found = store.read().expect("readable");
        assert!(found.current().is_none() && found.find("b").is_ok() && found.find("a").is_err());
    }

    #[test]
    fn file_readable_by_others_is_refused_with_chmod_hint() {
        let home = tempfile::tempdir().expect("a temporary directory");
        let store = Store(home.path().join("it's/contexts.json"));
        let keep = |contexts: &mut Contexts| {
            contexts.keep(context("a"));
            Ok(())
        };
        store.change(keep).expect("writable");
        std::fs::set_permissions(&store.0, std::fs::Permissions::from_mode(0o640)).expect("it is ours");
        let error = store.read().map(|_| ()).expect_err("the group may read it");
        let (_, command) = error.message.split_once("(mode 640): restrict access with ").expect("it is told");
        let ended = std::process::Command::new("sh").args(["-c", command]).status().expect("a shell");
        assert!(ended.success() && store.read().is_ok(), "{command}");
    }
}
