//! `efctl label site` and `efctl set site`: settings that override a site's flags. An offline site gets them when it reconnects.
//! `efctl set site` also chooses what becomes of the rows that are held after a site's restore.

use super::exit::Exit;
use super::format::OutputArgs;
use super::session::CliSession;
use super::wait::dry;
use ef_client::show::human;
use ef_proto::connector::{HeldRowsAction, HeldRowsChoice, HeldRowsCode};
use ef_proto::wire::generated::control::{ConfigureSiteRequest, SiteSettings};

#[derive(clap::Args)]
struct SiteTarget {
    /// The kind of resource
    #[arg(value_name = "KIND", value_parser = ["site", "sites"])]
    _kind: String,
    /// The site's name
    site: String,
    /// Show the resulting settings without changing them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(clap::Args)]
pub struct LabelArgs {
    #[command(flatten)]
    target: SiteTarget,
    /// KEY=VALUE sets a label, and KEY- removes it. The site restarts with its new labels
    #[arg(value_name = "KEY=VALUE|KEY-", required = true)]
    labels: Vec<String>,
}

#[derive(clap::Args)]
pub struct SetArgs {
    #[command(flatten)]
    target: SiteTarget,
    /// The level of the site's log, and of the lines that it sends to its parent
    #[arg(long, value_name = "LEVEL", value_parser = ["error", "warn", "info", "debug", DEFAULT])]
    log_level: Option<String>,
    /// The disk budget, such as 10GiB or 50%, or `default` for the site's own --disk. The site restarts with it
    #[arg(long, value_name = "SIZE|SHARE", value_parser = disk)]
    disk: Option<String>,
    /// Count the held rows of a restored site, although they may be repeats. `efctl why` shows the code
    #[arg(long, value_name = "CODE", value_parser = parse_code, conflicts_with_all = ["log_level", "disk"])]
    count_held: Vec<HeldRowsCode>,
    /// Drop the held rows that this code lists, although they may be new. They count as lost rows
    #[arg(long, value_name = "CODE", value_parser = parse_code, conflicts_with_all = ["log_level", "disk"])]
    drop_held: Vec<HeldRowsCode>,
}

/// The value that returns a setting to the site's own.
const DEFAULT: &str = "default";

fn disk(text: &str) -> Result<String, String> {
    // The site checks the value against its disk.
    let is_size = text == DEFAULT || text.trim_start().starts_with(|c: char| c.is_ascii_digit());
    if is_size {
        Ok(text.into())
    } else {
        Err("a size such as 10GiB, a share such as 50%, or `default` is accepted".into())
    }
}

fn parse_code(text: &str) -> Result<HeldRowsCode, String> {
    text.parse::<HeldRowsCode>().map_err(|error| error.message)
}

pub async fn label(args: LabelArgs, session: &mut CliSession) -> Result<(), Exit> {
    let mut request = ConfigureSiteRequest::default();
    for text in &args.labels {
        match (ef_proto::placement::label(text), text.strip_suffix('-').filter(|key| !key.contains('='))) {
            (Ok((key, value)), _) => drop(request.set_labels.insert(key, value)),
            (Err(_), Some(key)) => request.remove_labels.push(key.into()),
            (Err(error), None) => return Err(Exit::Usage(format!("{error}, nor KEY-"))),
        }
    }
    configure(args.target, request, session).await
}

pub async fn set(args: SetArgs, session: &mut CliSession) -> Result<(), Exit> {
    if !args.count_held.is_empty() || !args.drop_held.is_empty() {
        return choose_held_rows(args, session).await;
    }

    let [log_level, disk] = [args.log_level, args.disk]
        .map(|value| value.map(|value| if value == DEFAULT { String::new() } else { value }));
    let dry_run = args.target.dry_run || (log_level.is_none() && disk.is_none());
    configure(
        SiteTarget { dry_run, ..args.target },
        ConfigureSiteRequest { log_level, disk, ..Default::default() },
        session,
    )
    .await
}

async fn choose_held_rows(args: SetArgs, session: &mut CliSession) -> Result<(), Exit> {
    let SiteTarget { site, dry_run, output, .. } = args.target;
    session.format = output.format;

    let dropped = args.drop_held.into_iter().map(|code| HeldRowsChoice { action: HeldRowsAction::Drop, code });
    let counted = args.count_held.into_iter().map(|code| HeldRowsChoice { action: HeldRowsAction::Count, code });
    let held_rows_choices = dropped.chain(counted).map(|choice| choice.to_string()).collect();
    let request = ConfigureSiteRequest { site: site.clone(), dry_run, held_rows_choices, ..Default::default() };
    let settings = session.client.configure_site(request).await?;
    session.print_result(&settings)?;

    let site = human::line(&site);
    session.line(format_args!("site {site}: choice stored{}; `efctl why` shows if rows are still held", dry(dry_run)))
}

async fn configure(target: SiteTarget, request: ConfigureSiteRequest, session: &mut CliSession) -> Result<(), Exit> {
    let SiteTarget { site, dry_run, output, .. } = target;
    session.format = output.format;

    let request = ConfigureSiteRequest { site: site.clone(), dry_run, ..request };
    let settings = session.client.configure_site(request).await?;
    session.print_result(&settings)?;

    let SiteSettings { labels, removed_labels, log_level, disk } = settings;
    let mut shown: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    shown.extend(removed_labels.iter().map(|key| format!("{key}-")));
    shown.extend(
        [("log level", log_level), ("disk", disk)]
            .iter()
            .filter(|(_, it)| !it.is_empty())
            .map(|(name, it)| format!("{name} {it}")),
    );

    let shown = if shown.is_empty() { "only its own settings".into() } else { shown.join(", ") };
    session.line(format_args!("site {}: {}{}", human::line(&site), human::line(&shown), dry(dry_run)))
}
