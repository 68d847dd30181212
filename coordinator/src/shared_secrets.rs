//! `--access-secrets`: a directory with one shared secret per role, such as a Kubernetes Secret. Unlike tokens, these exist
//! before the cluster does, so an installation needs no manual step.

use crate::access::UserRole;
use crate::meta::access::{SharedToken, TokenGrant};
use ef_proto::error::Error;
use ef_tls::{AccessToken, MemberRole, TokenSecret};
use std::io::ErrorKind;
use std::path::Path;

/// The shared secrets of a coordinator, each with what it grants.
#[derive(Clone, Debug, Default)]
pub struct SharedSecrets(Vec<(AccessToken, TokenGrant)>);

impl SharedSecrets {
    pub fn read(directory: Option<&Path>) -> Result<SharedSecrets, Error> {
        let Some(directory) = directory else { return Ok(SharedSecrets::default()) };
        let machines = [MemberRole::Coordinator, MemberRole::Worker, MemberRole::Site].map(|role| {
            // A pod that has lost its volume returns under its old name.
            (
                role.name(),
                TokenGrant::Join {
                    role,
                    tier: None,
                    site: String::new(),
                    takeover: role == MemberRole::Worker,
                    labels: Default::default(),
                },
            )
        });

        let users = [UserRole::Admin, UserRole::Operator, UserRole::Viewer].map(|level| {
            (level.name(), TokenGrant::Call { name: format!("shared-{}", level.name()), level, jobs: Vec::new() })
        });
        let mut secrets: Vec<(AccessToken, TokenGrant)> = Vec::new();

        for (role, grants) in machines.into_iter().chain(users) {
            let path = directory.join(role);
            let wrong = |what: &dyn std::fmt::Display| {
                Error::invalid(format!("--access-secrets: `{}`: {what}", path.display()))
            };
            let token = match std::fs::read_to_string(&path) {
                Ok(text) => AccessToken::of_shared_secret(&text).map_err(|error| wrong(&error))?,
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(wrong(&error)),
            };
            if secrets.iter().any(|(other, _)| other.id == token.id) {
                return Err(wrong(&"another role has the same secret; each needs its own"));
            }
            secrets.push((token, grants));
        }

        if secrets.is_empty() {
            return Err(Error::invalid(format!(
                "--access-secrets: `{}` has none of the files `coordinator`, `worker`, `site`, `admin`, `operator` and `viewer`",
                directory.display()
            )));
        }
        Ok(SharedSecrets(secrets))
    }

    pub fn tokens(&self) -> Vec<SharedToken> {
        let shared = |(token, grants): &(AccessToken, TokenGrant)| SharedToken {
            id: token.id.clone(),
            hash: token.secret.hash().to_string(),
            grants: grants.clone(),
        };
        self.0.iter().map(shared).collect()
    }

    /// The secrets that the coordinator's certificate proves.
    pub fn secrets(&self) -> Vec<TokenSecret> {
        self.0.iter().map(|(token, _)| token.secret.clone()).collect()
    }
}
