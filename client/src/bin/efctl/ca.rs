//! `efctl ca status|replace|export`: manages the cluster's certificate authority. A new root signs immediately; the old
//! root is dropped once every member has a certificate from the new one.

use super::exit::Exit;
use super::format::{DescribeFormat, OutputArgs, format_output};
use super::session::CliSession;
use super::wait::{self, WaitArgs, dry};
use clap::Subcommand;
use ef_client::show::{access, human};
use ef_proto::error::ErrorCode;
use ef_proto::wire::generated::access::*;
use std::ops::ControlFlow::{Break, Continue};

#[derive(clap::Args)]
pub struct CaArgs {
    #[command(subcommand)]
    what: CaCommand,
}

#[derive(Subcommand)]
enum CaCommand {
    /// Show the current root certificate and, during a replacement, the members that have not renewed yet
    Status {
        /// Output format
        #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "text")]
        output: DescribeFormat,
    },
    /// Start replacing the root certificate or, once all members have renewed, finish by dropping the old root
    Replace {
        /// Drop the old root even if some members have not renewed; they rejoin with their keys
        #[arg(long, conflicts_with = "wait")]
        force: bool,
        /// Show what would be done without doing it
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print the root certificates as PEM, for browsers and other tools
    Export(OutputArgs),
}

impl CaArgs {
    pub fn changes(&self) -> bool {
        matches!(self.what, CaCommand::Replace { .. })
    }
}

pub async fn run(args: CaArgs, session: &mut CliSession) -> Result<(), Exit> {
    let authority = session.client.describe_authority(DescribeAuthorityRequest {}).await?;
    match args.what {
        CaCommand::Status { output } => {
            let now_ms = session.now_ms();
            session.print(&format_output(&authority, output, |authority| access::authority(authority, now_ms)))
        }
        CaCommand::Replace { force, dry_run, wait, output } => {
            session.format = output.format;
            replace(authority, force, dry_run, wait, session).await
        }
        CaCommand::Export(output) => {
            session.print(&format_output(&authority, output.format, |authority| authority.roots.clone()))
        }
    }
}

fn waiting(authority: &Authority) -> String {
    let names: Vec<String> = authority.waiting_for.iter().map(|name| human::line(name)).collect();
    names.join(", ")
}

async fn replace(
    before: Authority,
    force: bool,
    dry_run: bool,
    wait: WaitArgs,
    session: &mut CliSession,
) -> Result<(), Exit> {
    let begins = before.old_root.is_empty();
    if dry_run {
        let what = match () {
            () if begins => "a new root would sign certificates in place of the current root CA".to_string(),
            () if before.waiting_for.is_empty() => format!("the old root {} would be dropped", before.old_root),
            () if force => {
                format!(
                    "the old root {} would be dropped; these members would have to join again: {}",
                    before.old_root,
                    waiting(&before)
                )
            }
            () => format!(
                "the old root {} would stay trusted; waiting for {} to renew",
                before.old_root,
                waiting(&before)
            ),
        };
        return session.report(&before, format_args!("{what}{}", dry(true)));
    }

    let mut authority = before;
    // With --wait, a root certificate replacement that is already in progress is finished by the polling loop below.
    if begins || !wait.is_wanted() {
        authority = session.client.replace_root(ReplaceRootRequest { force }).await?;
    }
    if begins {
        session.line(format_args!("the new root {} signs certificates from now on", authority.root))?;
    }

    if wait.is_wanted() {
        let client = session.client.clone();
        let pending_message = "members continue to renew their certificates; `efctl ca replace` drops the old root when all have \
         renewed";
        let done = client.until(wait.limit(), async |client| {
            let authority = client.describe_authority(DescribeAuthorityRequest {}).await?;
            if authority.old_root.is_empty() {
                return Ok(Break(authority));
            }
            if !authority.waiting_for.is_empty() {
                return Ok(Continue(authority));
            }

            match client.replace_root(ReplaceRootRequest { force: false }).await {
                Ok(authority) if authority.old_root.is_empty() => Ok(Break(authority)),
                Ok(authority) => Ok(Continue(authority)),
                // The old root certificate cannot be dropped yet: a cluster member that still depends on it has
                // reconnected since the last poll. Keep waiting.
                Err(error) if error.code == ErrorCode::Conflict => Ok(Continue(authority)),
                Err(error) => Err(error),
            }
        });

        let waited = session.unless_interrupted(pending_message, done).await?;
        authority = wait::reached(waited, wait, |last| {
            format!("the old root cannot be dropped yet: it still waits for {} to renew", waiting(last))
        })?;
    }

    session.print_result(&authority)?;
    match (authority.old_root.as_str(), authority.waiting_for.len()) {
        ("", _) => session.line("the old root is dropped and no longer trusted"),
        (_, 0) => session.line("all members have renewed: `efctl ca replace` drops the old root"),
        (_, count) => session.line(format_args!(
            "the old root stays until {count} members have renewed their certificates; `efctl ca status` \
             lists these members; afterwards, `efctl ca replace` drops the old root"
        )),
    }
}
