//! `efctl top`: shows cluster activity. Refreshes every second on a terminal, and prints once otherwise.

use super::exit::Exit;
use super::format::{DescribeFormat, OutputArgs, document, value};
use super::session::CliSession;
use clap::ValueEnum;
use ef_client::show::human::{count, cpu, or_nothing, since, size};
use ef_client::show::table::{Table, fixed};
use ef_client::show::{tiers, top, views};
use ef_client::terminal;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::status::JobStatus;
use ef_proto::wire::generated::control::*;

/// The terminal escape that moves the cursor to the top left. `efctl top` redraws from there line by line, because
/// clearing the whole screen first would flicker.
const HOME: &str = "\x1b[H";
const CLEAR_LINE: &str = "\x1b[K\n";
const CLEAR_BELOW: &str = "\x1b[J";

#[derive(clap::Args)]
pub struct TopArgs {
    /// Show only jobs or only workers
    #[arg(value_enum)]
    what: Option<TopView>,
    /// Print once and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum TopView {
    #[value(alias = "job", alias = "j")]
    Jobs,
    #[value(alias = "worker", alias = "w")]
    Workers,
}

pub async fn run(args: TopArgs, session: &mut CliSession) -> Result<(), Exit> {
    if args.output.format != DescribeFormat::Text {
        let activity = fetch_activity(args.what, session).await?;
        return session.print(&document(&activity, args.output.format.into()));
    }
    if args.once || !session.terminal {
        let text = page(args.what, session).await?;
        return session.print(&text);
    }

    let mut text = page(args.what, session).await?;
    loop {
        let fitting = fit(&text, terminal::size());
        session.print(&format!("{HOME}{}{CLEAR_BELOW}", fitting.replace('\n', CLEAR_LINE)))?;
        tokio::time::sleep(session.refresh).await;
        text = match page(args.what, session).await {
            Ok(text) => text,
            // Show the error until the coordinator is reachable again.
            Err(error) if matches!(error.code, ErrorCode::Unavailable | ErrorCode::NotLeader) => format!("{error}\n"),
            Err(error) => return Err(error.into()),
        };
    }
}

/// Crops the text to the terminal size. A wrapped or extra line would scroll the screen and misalign the next refresh.
fn fit(text: &str, size: Option<(usize, usize)>) -> String {
    let Some((columns, rows)) = size else { return text.into() };
    let lines = text.lines().take(rows.saturating_sub(1));
    lines.map(|line| line.chars().take(columns).chain(['\n']).collect::<String>()).collect()
}

async fn fetch_activity(what: Option<TopView>, session: &CliSession) -> Result<serde_json::Value, Error> {
    let client = &session.client;
    let cluster = client.cluster(ClusterRequest {}).await?;

    let mut activity = serde_json::json!({ "cluster": cluster });
    if what != Some(TopView::Workers) {
        activity["jobs"] = value(&client.list_jobs(ListJobsRequest {}).await?.jobs);
    }
    if what != Some(TopView::Jobs) {
        activity["workers"] = value(&client.list_workers(ListWorkersRequest {}).await?.workers);
    }
    Ok(activity)
}

async fn page(what: Option<TopView>, session: &CliSession) -> Result<String, Error> {
    let client = &session.client;
    let now_ms = session.now_ms();
    let mut parts = vec![];
    let cluster = client.cluster(ClusterRequest {}).await?;
    let workers = client.list_workers(ListWorkersRequest {}).await?.workers;
    let jobs = client.list_jobs(ListJobsRequest {}).await?.jobs;
    parts.push(summary(&cluster, &workers, &jobs, now_ms));
    if what != Some(TopView::Workers) {
        parts.push(top::jobs(&jobs, now_ms));
    }
    if what != Some(TopView::Jobs) {
        parts.push(busy_workers(&workers, now_ms).to_string());
    }
    Ok(parts.join("\n"))
}

fn summary(cluster: &ClusterResponse, workers: &[Worker], jobs: &[Job], now_ms: u64) -> String {
    let ready = workers.iter().filter(|worker| tiers::is_ready(worker));
    let (slots, free) =
        ready.clone().fold((0, 0), |(slots, free), worker| (slots + worker.slots, free + worker.slots_free));
    let running = jobs.iter().filter(|job| job.status() == JobStatus::Running);

    format!(
        "EdgeFlow {}, up {}, term {}: {} of {} workers ready, {free} of {slots} slots free, {} of {} jobs running\n",
        cluster.version,
        since(now_ms, cluster.started_at_ms),
        cluster.term,
        ready.count(),
        workers.len(),
        running.count(),
        jobs.len(),
    )
}

fn busy_workers(workers: &[Worker], now_ms: u64) -> Table {
    let mut workers: Vec<&Worker> = workers.iter().collect();
    workers.sort_by_key(|worker| (std::cmp::Reverse(worker.cpu_millis), worker.id.clone()));
    Table::of(workers, |worker| {
        vec![
            fixed("ID", &worker.id),
            fixed("STATE", views::worker_state(worker)),
            fixed("TIER", &worker.tier),
            fixed("SITE", or_nothing(&worker.site)),
            fixed("CPU", cpu(worker.cpu_millis)),
            fixed("MEMORY", size(worker.resident_bytes)),
            fixed("BUDGET", size(worker.memory_bytes)),
            fixed("FREE", format!("{}/{}", worker.slots_free, worker.slots)),
            fixed("TASKS", worker.tasks),
            fixed("ROWS/S", count(worker.rows_in_per_second)),
            fixed("SEEN", since(now_ms, worker.seen_at_ms)),
        ]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_fits_its_terminal() {
        assert_eq!(fit("longer\nsecond\nthird\n", Some((4, 3))), "long\nseco\n");
        assert_eq!(fit("a\nb\n", Some((80, 24))), "a\nb\n");
        assert_eq!(fit("a\nb\n", None), "a\nb\n");
    }
}
