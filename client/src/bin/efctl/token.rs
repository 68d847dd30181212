//! `efctl token`: creates join tokens for machines and login tokens for users and tools, and confirms them after a restore.

use super::exit::Exit;
use super::format::{DescribeFormat, OutputArgs};
use super::session::CliSession;
use super::wait;
use clap::{Subcommand, ValueEnum};
use ef_client::show::human;
use ef_proto::placement::Tier;
use ef_proto::wire::generated::access::*;
use std::time::Duration;

/// Default lifetime of a join token for a worker or site.
const MACHINE: Duration = Duration::from_secs(24 * 3600);

#[derive(clap::Args)]
pub struct TokenArgs {
    #[command(subcommand)]
    what: TokenCommand,
}

#[derive(Subcommand)]
enum TokenCommand {
    /// Create a token and print it; it cannot be shown again
    Create(CreateTokenArgs),
    /// Make tokens and certificates valid again after a restore from a backup; repeat later revocations first
    Confirm {
        /// Check permissions without confirming
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
}

#[derive(clap::Args)]
struct CreateTokenArgs {
    /// Machines join as worker, site or coordinator; users and tools can read (viewer), run jobs (operator), or do
    /// everything (admin)
    #[arg(long, value_enum)]
    role: Role,
    /// The tier that the machine will be in
    #[arg(long, value_name = "TIER", value_parser = tier)]
    tier: Option<String>,
    /// Pattern of the sites that the machine may be in, such as hall-*
    #[arg(long, value_name = "PATTERN")]
    site: Option<String>,
    /// A label that the worker or site gets, and cannot change; may be given several times
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = ef_proto::placement::label)]
    labels: Vec<(String, String)>,
    /// Let a machine reuse the name of a disconnected member, if that member has the same tier, sites and labels
    #[arg(long)]
    takeover: bool,
    /// How many machines may join with the token; 0 for unlimited [default: 1 for workers and sites, 2 for coordinators]
    #[arg(long, value_name = "N")]
    uses: Option<u32>,
    /// Lifetime of the token, such as 24h or 30d, or `never` to never expire [default: 24h for machines, never for users]
    #[arg(long, value_name = "DURATION", value_parser = lifetime)]
    expires: Option<Duration>,
    /// Name of the user or tool that gets the token; required for users, and recorded with each change
    #[arg(long, value_name = "WHO")]
    name: Option<String>,
    /// Restrict the token to jobs whose names match, such as line-1/*; may be given several times
    #[arg(long, value_name = "PATTERN")]
    jobs: Vec<String>,
    /// Check permissions without creating a token
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Role {
    Worker,
    Site,
    Coordinator,
    Viewer,
    Operator,
    Admin,
}

/// Parses a tier and returns its canonical name.
pub fn tier(text: &str) -> Result<String, String> {
    Tier::parse(text).map(|tier| tier.name().to_string()).ok_or_else(|| {
        let all: Vec<&str> = Tier::ALL.iter().map(|tier| tier.name()).collect();
        format!("`{text}` is not one of {}", all.join(", "))
    })
}

/// Parses a token lifetime. Zero means that the token never expires.
fn lifetime(text: &str) -> Result<Duration, String> {
    if text == "never" {
        return Ok(Duration::ZERO);
    }
    let wrong = || "expected a duration with a unit, such as 24h or 30d, or `never`".to_string();
    wait::limit(text).ok().filter(|lifetime| !lifetime.is_zero()).ok_or_else(wrong)
}

pub async fn run(args: TokenArgs, session: &mut CliSession) -> Result<(), Exit> {
    match args.what {
        TokenCommand::Create(args) => create(args, session).await,
        TokenCommand::Confirm { dry_run, output } => {
            session.format = output.format;
            confirm_credentials(dry_run, session).await
        }
    }
}

async fn confirm_credentials(dry_run: bool, session: &mut CliSession) -> Result<(), Exit> {
    if dry_run {
        session.client.list_tokens(ListTokensRequest {}).await?;
        return session
            .report(&ConfirmCredentialsResponse::default(), "tokens and certificates not confirmed (dry run)");
    }

    let response = session.client.confirm_credentials(ConfirmCredentialsRequest {}).await?;
    let outcome = if response.were_suspended { "are valid again" } else { "were not suspended" };
    session.report(&response, format_args!("tokens and certificates {outcome}"))
}

async fn create(args: CreateTokenArgs, session: &mut CliSession) -> Result<(), Exit> {
    let CreateTokenArgs { role, tier, site, labels, takeover, uses, expires, name, jobs, dry_run, output } = args;
    session.format = output.format;

    let machine = matches!(role, Role::Worker | Role::Site | Role::Coordinator);
    if role == Role::Coordinator && (tier.is_some() || site.is_some() || takeover || name.is_some() || !jobs.is_empty())
    {
        return Err(Exit::Usage("a coordinator token takes only --uses and --expires".into()));
    }

    let role_name = role.to_possible_value().expect("no role is hidden").get_name().to_string();
    if machine && (name.is_some() || !jobs.is_empty()) {
        return Err(Exit::Usage(format!(
            "--name and --jobs are for users; a {role_name} token takes --tier and --site"
        )));
    }

    if !machine && (tier.is_some() || site.is_some() || takeover) {
        return Err(Exit::Usage(format!(
            "--takeover, --tier and --site are for machines; a token of role {role_name} takes --name and --jobs"
        )));
    }

    if !labels.is_empty() && !matches!(role, Role::Worker | Role::Site) {
        return Err(Exit::Usage("--label is for workers and sites".into()));
    }

    let uses = uses.unwrap_or(if role == Role::Coordinator { 2 } else { machine.into() });
    let lifetime = expires.unwrap_or(if machine { MACHINE } else { Duration::ZERO });
    if dry_run {
        // A dry run checks permissions by listing the tokens, which needs the same permission as creating one.
        session.client.list_tokens(ListTokensRequest {}).await?;
        return session
            .report(&CreateTokenResponse::default(), format_args!("token of role {role_name} not created (dry run)"));
    }

    let request = CreateTokenRequest {
        role: role_name,
        tier: tier.unwrap_or_default(),
        site: site.unwrap_or_default(),
        uses,
        lifetime_ms: lifetime.as_millis() as u64,
        name: name.unwrap_or_default(),
        jobs,
        takeover,
        labels: labels.into_iter().collect(),
    };

    let response = session.client.create_token(request).await?;
    // The secret must not be repeated on stderr, as other results are.
    match output.format {
        DescribeFormat::Text => session.line(&response.text)?,
        DescribeFormat::Json | DescribeFormat::Yaml => session.print_result(&response)?,
    }

    let uses = match uses {
        0 => "any number of times".into(),
        1 => "once".into(),
        uses => format!("{uses} times"),
    };
    let until =
        if lifetime.is_zero() { String::new() } else { format!(" within {}", human::age(lifetime.as_millis() as u64)) };

    // If the token is redirected to a file or variable, stderr may end up in a log, so do not repeat the token there.
    let shown = if session.terminal { response.text.as_str() } else { "TOKEN" };
    let elsewhere = session.client.for_others();
    let is_for_this_machine = !machine && elsewhere.is_none() && session.client.urls().starts_with("http://");
    let login_url = (elsewhere.is_some() || is_for_this_machine).then(|| session.client.urls());
    session.tell(match role {
        Role::Worker => format!(
            "a machine joins the cluster with this token, {uses}{until}:\n  ef-worker --join {shown} {}",
            elsewhere.as_deref().unwrap_or("HOST:PORT")
        ),
        Role::Coordinator => format!(
            "a coordinator joins the cluster with this token and receives all its keys, {uses}{until}:\n  ef-coordinator \
             --data-dir DIR --state-dir STATE --listen 0.0.0.0:7070 --peer {} --join {shown}",
            elsewhere.as_deref().unwrap_or("HOST:PORT")
        ),
        Role::Site => format!(
            "a site joins the cluster with this token, {uses}{until}:\n  efctl serve --data-dir DIR --parent \
             {} --join {shown} --site NAME",
            elsewhere.as_deref().unwrap_or("HOST:PORT")
        ),
        _ => format!(
            "the token is shown only once, and may be used {uses}{until}; its owner enters it when \
             running\n  efctl login {}",
            login_url.as_deref().unwrap_or("https://HOST:PORT")
        ),
    });

    if login_url.is_none() {
        session.tell("replace HOST:PORT with the address at which other machines reach the coordinator");
    }
    Ok(())
}
