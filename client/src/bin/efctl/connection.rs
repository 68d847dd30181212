//! Resolves the coordinator and the credentials for a command. Flags take precedence over environment variables, which
//! take precedence over the context saved by `efctl login`.

use ef_client::contexts::{Context, Contexts, Store};
use ef_client::remote::{self, Options, URL_DEFAULT};
use ef_proto::error::Error;
use ef_tls::AccessToken;
use std::path::{Path, PathBuf};

const HEADING: &str = "Connection options";

#[derive(clap::Args)]
pub struct ConnectionArgs {
    /// Coordinator URL; several comma-separated URLs are tried in turn [default: $EFCTL_COORDINATOR, the current
    /// context, or `http://127.0.0.1:7070`]
    #[arg(long, global = true, help_heading = HEADING, value_name = "URL")]
    pub coordinator: Option<String>,
    /// Use this context from `efctl login` instead of the current one
    #[arg(long, global = true, help_heading = HEADING, value_name = "NAME")]
    pub context: Option<String>,
    /// Root certificates (PEM) for verifying the coordinator's host name [default: the root that the token names, or
    /// the system's roots]
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Connect to other machines without encryption
    #[arg(long, global = true, help_heading = HEADING)]
    pub insecure: bool,
}

/// The environment variables and saved logins from which `efctl` chooses the coordinator to connect to.
#[derive(Default)]
pub struct CliEnvironment {
    pub coordinator: Option<String>,
    pub token: Option<String>,
    pub store: Option<Store>,
}

impl CliEnvironment {
    pub fn of_process() -> CliEnvironment {
        let variable = |name| std::env::var(name).ok().filter(|text| !text.trim().is_empty());
        CliEnvironment {
            coordinator: variable("EFCTL_COORDINATOR"),
            token: variable("EFCTL_TOKEN"),
            store: Store::of_user(),
        }
    }
}

/// The coordinator that a command connects to, and the credentials for it.
pub struct CoordinatorTarget {
    pub urls: String,
    pub options: Options,
    /// The name of the saved login context that supplied the coordinator's address, if any.
    pub context: Option<String>,
    /// The saved login whose token is used: the file that stores the logins, and the login's name.
    pub login: Option<(Store, String)>,
}

impl ConnectionArgs {
    pub fn target(&self, environment: CliEnvironment) -> Result<CoordinatorTarget, Error> {
        if self.coordinator.is_some() && self.context.is_some() {
            return Err(Error::invalid("--coordinator and --context both select a coordinator; only one is accepted"));
        }

        let CliEnvironment { coordinator, token, store } = environment;
        let read = || store.as_ref().map_or_else(|| Ok(Contexts::default()), Store::read);
        let urls = self.coordinator.clone().or(coordinator.filter(|_| self.context.is_none()));
        let context = match (&self.context, &urls) {
            (Some(name), _) => Some(read()?.find(name)?.clone()),
            // The user gave coordinator URLs. A login saved by `efctl login` may have a token for them, but none is
            // required, so an unreadable file of logins is not an error.
            (None, Some(urls)) => {
                let shown = remote::urls(urls, self.insecure)?;
                let contexts = read().map(|contexts| contexts.contexts).unwrap_or_default();
                contexts.into_iter().find(|context| context.coordinator == shown)
            }
            (None, None) => read()?.current().cloned(),
        };

        let named = context.as_ref().filter(|_| urls.is_none()).map(|context| context.name.clone());
        let mut found = context.unwrap_or_else(|| Context { coordinator: URL_DEFAULT.into(), ..Context::default() });
        found.ca = self.ca.clone().or(found.ca);
        found.insecure |= self.insecure;

        let from_environment = token.filter(|_| self.context.is_none());
        let login = store.filter(|_| from_environment.is_none() && found.token.is_some());
        if let Some(token) = from_environment {
            AccessToken::parse(&token).map_err(|e| Error::invalid(format!("EFCTL_TOKEN: {e}")))?;
            found.token = Some(token);
        }

        Ok(CoordinatorTarget {
            options: options(&found)?,
            urls: urls.unwrap_or(found.coordinator),
            context: named,
            login: login.map(|store| (store, found.name)),
        })
    }
}

pub fn options(context: &Context) -> Result<Options, Error> {
    let read = |path: &Path| {
        let failed = |e| Error::invalid(format!("cannot read the root certificates in {}: {e}", path.display()));
        std::fs::read_to_string(path).map_err(failed)
    };
    let roots = context.ca.as_deref().map(read).transpose()?;
    Ok(Options { insecure: context.insecure, token: context.token()?, roots })
}
