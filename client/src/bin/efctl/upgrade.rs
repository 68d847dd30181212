//! `efctl upgrade sites|status|cancel`: upgrades sites to a release, wave by wave.

use super::exit::Exit;
use super::format::{DescribeFormat, OutputArgs, format_output};
use super::session::CliSession;
use super::wait::{WaitArgs, dry};
use clap::Subcommand;
use ef_client::show::human;
use ef_proto::status::UpgradeStatus;
use ef_proto::wire::generated::control::{CancelUpgradeRequest, GetUpgradeRequest, SiteUpgrade, UpgradeSitesRequest};
use std::collections::BTreeMap;
use tokio::time::{Instant, sleep};

/// Maximum number of sites that the summary names for each stage.
const NAMED_MAX: usize = 8;

#[derive(clap::Args)]
pub struct UpgradeArgs {
    #[command(subcommand)]
    command: UpgradeCommand,
}

#[derive(Subcommand)]
enum UpgradeCommand {
    /// Start an upgrade. It halts when a site rolls back
    Sites {
        /// The version, from `efctl get releases`
        #[arg(long, value_name = "VERSION")]
        to: String,
        /// Upgrade only the sites with these labels, such as 'site=plant-a/*,line=3'
        #[arg(long)]
        selector: Option<String>,
        /// How many of the sites run the version after each wave
        #[arg(long, value_name = "N|PERCENT", value_delimiter = ',', default_value = "1,10%,100%")]
        wave: Vec<String>,
        /// Show the sites and the waves without starting
        #[arg(long, conflicts_with = "wait")]
        dry_run: bool,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show the latest upgrade
    Status {
        /// Output format
        #[arg(short, long, value_name = "FORMAT", value_enum, default_value = "text")]
        output: DescribeFormat,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Upgrade no further sites. Those that have the release keep it
    Cancel(OutputArgs),
}

impl UpgradeArgs {
    pub fn changes(&self) -> bool {
        !matches!(self.command, UpgradeCommand::Status { .. })
    }
}

pub async fn run(args: UpgradeArgs, session: &mut CliSession) -> Result<(), Exit> {
    match args.command {
        UpgradeCommand::Sites { to, selector, wave, dry_run, wait, output } => {
            session.format = output.format;

            let request =
                UpgradeSitesRequest { version: to, selector: selector.unwrap_or_default(), waves: wave, dry_run };
            let upgrade = session.client.upgrade_sites(request).await?;
            let waves: Vec<String> = upgrade.waves.iter().map(u32::to_string).collect();
            let sites = upgrade.sites.len();
            let waves = waves.join(", then ");
            session.line(format_args!("upgrading to {}: {waves} of {sites} sites{}", upgrade.version, dry(dry_run)))?;
            if dry_run {
                upgrade.sites.keys().try_for_each(|site| session.line(human::line(site)))?;
            }
            if wait.is_wanted() { follow(wait, session).await } else { session.print_result(&upgrade) }
        }
        UpgradeCommand::Status { wait, output } if wait.is_wanted() => {
            session.format = output;
            follow(wait, session).await
        }
        UpgradeCommand::Status { output, .. } => {
            let upgrade = session.client.get_upgrade(GetUpgradeRequest {}).await?;
            session.print(&format_output(&upgrade, output, summary))
        }
        UpgradeCommand::Cancel(output) => {
            let upgrade = session.client.cancel_upgrade(CancelUpgradeRequest {}).await?;
            session.print(&format_output(&upgrade, output.format, summary))
        }
    }
}

async fn follow(wait: WaitArgs, session: &mut CliSession) -> Result<(), Exit> {
    let deadline = wait.limit().map(|limit| Instant::now() + limit);
    let mut printed = String::new();
    loop {
        let upgrade = session.client.get_upgrade(GetUpgradeRequest {}).await?;
        if std::mem::replace(&mut printed, summary(&upgrade)) != printed {
            session.print(&printed)?;
        }
        match upgrade.status() {
            UpgradeStatus::Done => return session.print_result(&upgrade),
            UpgradeStatus::Running if deadline.is_some_and(|deadline| Instant::now() >= deadline) => {
                return Err(Exit::GoesOn("the upgrade continues; see `efctl upgrade status`".into()));
            }
            UpgradeStatus::Running => sleep(session.refresh).await,
            _ => return Err(Exit::Failed(format!("the upgrade is {}", upgrade.state))),
        }
    }
}

fn summary(upgrade: &SiteUpgrade) -> String {
    let mut stages: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    upgrade.sites.iter().for_each(|(site, stage)| stages.entry(stage).or_default().push(site));
    let reason = if upgrade.reason.is_empty() { String::new() } else { format!(": {}", human::line(&upgrade.reason)) };
    let wave = upgrade.wave + 1;
    let waves = upgrade.waves.len();
    let mut text = format!("upgrade to {} is {} in wave {wave} of {waves}{reason}\n", upgrade.version, upgrade.state);
    for (stage, sites) in stages {
        let more = if sites.len() > NAMED_MAX { ", …" } else { "" };
        let named = human::line(&sites[..sites.len().min(NAMED_MAX)].join(", "));
        text += &format!("  {stage:<11} {:>4}  {named}{more}\n", sites.len());
    }
    text
}
