//! `efctl login URL`: saves a coordinator's address and token, so that later commands need neither. The token is typed
//! in or read from a file, because an argument would be visible to all users of the machine.

use super::connection::{ConnectionArgs, options};
use super::context::locate_store;
use super::exit::Exit;
use super::format::OutputArgs;
use super::session::CliSession;
use clap::ValueHint;
use ef_client::contexts::{Context, Store};
use ef_client::output::tell;
use ef_client::remote;
use ef_client::show::access;
use ef_client::terminal;
use ef_proto::error::ErrorCode;
use ef_proto::wire::generated::access::WhoAmIRequest;
use ef_tls::AccessToken;
use std::path::{Path, PathBuf};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

#[derive(clap::Args)]
pub struct LoginArgs {
    /// `https://HOST:PORT`, or the data directory of a local coordinator (its owner needs no token)
    #[arg(value_name = "URL|DIR")]
    url: String,
    /// Read the token from this file instead of the terminal or standard input
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `efctl login`. Installs the Ctrl-C handler first; otherwise Ctrl-C at the token prompt could leave terminal echo off.
pub async fn run(args: LoginArgs, connection: &ConnectionArgs) -> Result<(), Exit> {
    let mut interrupt =
        signal(SignalKind::interrupt()).map_err(|e| Exit::Failed(format!("cannot handle signals: {e}")))?;
    tokio::select! {
        ended = log_in(args, connection) => ended,
        _ = interrupt.recv() => Err(Exit::Interrupted),
    }
}

async fn log_in(args: LoginArgs, connection: &ConnectionArgs) -> Result<(), Exit> {
    if connection.coordinator.is_some() {
        return Err(Exit::Usage(
            "`efctl login` takes the URL without --coordinator: pass the URL as an argument".into(),
        ));
    }

    let store = locate_store()?;
    store.read()?;
    let mut coordinator = remote::urls(&args.url, connection.insecure)?;
    let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
    if !coordinator.contains("://") {
        coordinator = absolute(&coordinator.into()).display().to_string();
    }

    if coordinator.contains("://") && Path::new(&args.url).is_dir() {
        tell(format_args!(
            "warning: `{0}` is taken as a host name; for the directory, use `efctl login ./{0}`",
            args.url
        ));
    }

    let mut context = Context {
        name: connection.context.clone().unwrap_or_else(|| name(&coordinator)),
        coordinator,
        token: None,
        ca: connection.ca.as_ref().map(absolute),
        insecure: connection.insecure,
    };

    let token = match args.token_file {
        Some(_) if !context.coordinator.contains("://") => {
            return Err(Exit::Usage(format!("{} asks for no token; log in without a token", context.coordinator)));
        }
        Some(path) => {
            let failed = |e| Exit::Usage(format!("cannot read {}: {e}", path.display()));
            Some(std::fs::read_to_string(&path).map_err(failed)?)
        }
        None if needs_token(&context).await? => Some(typed().await?),
        None => None,
    };
    context.token = token.map(|text| AccessToken::parse(&text)).transpose()?.map(|token| token.reveal());

    let client = super::session::client(&context.coordinator, options(&context)?)?;
    let mut session = CliSession::of(client);
    session.format = args.output.format;
    keep(context, &store, &mut session).await
}

/// Without TLS, a coordinator asks only other accounts than its own for a token.
async fn needs_token(context: &Context) -> Result<bool, Exit> {
    if context.coordinator.contains("https://") {
        return Ok(true);
    }

    let client = super::session::client(&context.coordinator, options(context)?)?;
    match client.who_am_i(WhoAmIRequest {}).await {
        Err(error) if error.code == ErrorCode::Denied => Ok(true),
        answer => Ok(answer.map(|_| false)?),
    }
}

/// The default name for a saved login: the first coordinator's host, with its port unless that is 7070. If the
/// coordinator is given as a local path, the name is that path.
fn name(coordinator: &str) -> String {
    let first = coordinator.split_once("://").map_or(coordinator, |(_, rest)| rest.split(',').next().unwrap_or(rest));
    first.strip_suffix(":7070").unwrap_or(first).to_string()
}

/// Reads a line from standard input with terminal echo turned off.
async fn typed() -> Result<String, Exit> {
    let _hidden = terminal::Hidden::start("token: ");
    let (sender, line) = oneshot::channel();
    // The blocking read cannot be cancelled, so it gets its own thread, which ends with the process.
    std::thread::spawn(move || {
        let mut line = String::new();
        let _ = sender.send(std::io::stdin().read_line(&mut line).map(|_| line));
    });
    let line = line.await.expect("the thread sends what it has read");
    line.map_err(|e| Exit::Failed(format!("cannot read the token from standard input: {e}")))
}

/// Saves the login context, but only if the coordinator accepts its credentials.
pub async fn keep(mut context: Context, store: &Store, session: &mut CliSession) -> Result<(), Exit> {
    let caller = session.client.who_am_i(WhoAmIRequest {}).await?;
    if let Some(root) = session.client.newer_root() {
        context.follow(root)?;
    }
    let name = context.name.clone();
    let coordinator = context.coordinator.clone();
    store.change(|contexts| {
        contexts.keep(context);
        Ok(())
    })?;
    session.line(format_args!("logged in to {coordinator}: {}", access::rights(&caller)))?;
    let login = serde_json::json!({ "context": name, "coordinator": coordinator, "caller": caller });
    session.report(&login, format_args!("context {name} is in use"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn context_is_named_after_its_coordinator() {
        for (coordinator, name) in [
            ("https://hall.example:7070", "hall.example"),
            ("https://a:7070,https://b:7070", "a"),
            ("https://a:443", "a:443"),
            ("/var/lib/edgeflow/coordinator", "/var/lib/edgeflow/coordinator"),
        ] {
            assert_eq!(super::name(coordinator), name);
        }
    }
}
