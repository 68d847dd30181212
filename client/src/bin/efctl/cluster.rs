//! `efctl cluster start`: a coordinator and workers on this machine, in the foreground, until Ctrl-C.

use super::exit::Exit;
use super::token;
use clap::Subcommand;
use ef_client::local_cluster::{Cluster, Options};
use ef_client::output::{print, tell};
use ef_client::remote::URL_DEFAULT;
use ef_client::resources;
use ef_coordinator::api::is_private_output;
use ef_proto::connector::parse_memory_bytes;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Interval between checks that all processes are still running.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum memory of a worker.
const MEMORY_BYTES_MIN: u64 = 16 << 20;
/// Upper limit of a worker's memory when `--memory` is not given.
const MEMORY_BYTES_MAX_DEFAULT: u64 = 4 << 30;

#[derive(clap::Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    what: ClusterCommand,
}

#[derive(Subcommand)]
enum ClusterCommand {
    /// Start a coordinator and workers on this machine; Ctrl-C stops them
    Start(ClusterStartArgs),
}

#[derive(clap::Args)]
struct ClusterStartArgs {
    /// With 3, the cluster survives the loss of one coordinator
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=7))]
    coordinators: u16,
    /// Number of workers
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u16).range(0..=64))]
    workers: u16,
    /// Slots per worker
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=1024))]
    slots: u32,
    /// Memory per worker, such as 512mb (default: half of the machine's memory divided among the workers, at most 4 GiB each)
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    memory: Option<u64>,
    /// Store jobs, checkpoints and logs here, and resume from existing data (default: a temporary directory)
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Tier of the workers, optionally with a site; if repeated, the values are assigned to the workers round-robin
    #[arg(long, value_name = "TIER[:SITE]", value_parser = tier)]
    tier: Vec<(String, Option<String>)>,
    /// Port of the coordinator; 0 picks a free port
    #[arg(long, value_name = "PORT", default_value_t = 7070)]
    port: u16,
}

fn memory(text: &str) -> Result<u64, String> {
    let bytes = parse_memory_bytes(text).filter(|bytes| *bytes >= MEMORY_BYTES_MIN);
    bytes.ok_or_else(|| "expected a size such as 512mb or 1 GiB, and at least 16mb".to_string())
}

fn tier(text: &str) -> Result<(String, Option<String>), String> {
    let (name, site) = text.split_once(':').map_or((text, None), |(name, site)| (name, Some(site)));
    let name = token::tier(name)?;
    if site == Some("") {
        return Err("the name of the site is missing after the colon".into());
    }
    Ok((name, site.map(str::to_string)))
}

pub async fn run(args: ClusterArgs) -> Result<(), Exit> {
    let ClusterCommand::Start(start) = args.what;
    let workers = u64::from(start.workers).max(1);
    let half = resources::machine_memory_bytes() / 2 / workers;
    let each = start.memory.unwrap_or_else(|| half.clamp(MEMORY_BYTES_MIN, MEMORY_BYTES_MAX_DEFAULT));

    let options = Options {
        binaries: binaries().map_err(Exit::Failed)?,
        workers: start.workers.into(),
        slots: start.slots,
        memory_bytes: each.saturating_mul(workers),
        port: start.port,
        data_dir: start.data_dir,
        tiers: start.tier,
    };

    let mut asked = ShutdownSignals::new().map_err(Exit::Failed)?;
    let slots = u64::from(start.slots) * u64::from(start.workers);
    let mut cluster = tokio::select! {
        started = Cluster::start_with(options, start.coordinators.into()) => started.map_err(Exit::Failed)?,
        () = asked.until_ended() => return Err(Exit::Interrupted),
    };
    print(&greeting(&cluster, start.workers, slots)).map_err(Exit::Failed)?;

    let mut spare = (start.coordinators - 1) / 2;
    let coordinator_died = loop {
        tokio::select! {
            () = asked.until_ended() => break None,
            () = tokio::time::sleep(LIVENESS_INTERVAL) => {}
        }

        let mut died = None;
        for death in cluster.deaths() {
            if death.is_coordinator && spare > 0 {
                spare -= 1;
                tell(format_args!("{}\nthe cluster continues without this coordinator", death.report));
            } else if death.is_coordinator {
                died = Some(death.report);
            } else {
                tell(format_args!("{}\nthe cluster continues without this worker", death.report));
            }
        }

        if died.is_some() {
            break died;
        }
    };

    tell("ending all processes; press Ctrl-C again to kill them");
    tokio::select! {
        () = cluster.stop() => {}
        // A second shutdown signal ends the wait for a graceful stop; dropping the cluster then kills its processes.
        () = asked.until_ended() => {}
    }

    match coordinator_died {
        Some(report) => Err(Exit::Failed(format!("{report}\nthe cluster cannot run without its coordinator"))),
        None => Ok(()),
    }
}

/// The directory that contains this executable.
fn binaries() -> Result<PathBuf, String> {
    let this = std::env::current_exe().map_err(|e| format!("cannot find the path of the efctl executable: {e}"))?;
    this.parent().map(PathBuf::from).ok_or_else(|| "cannot find the directory of the efctl executable".into())
}

fn greeting(cluster: &Cluster, workers: u16, slots: u64) -> String {
    // The printed `efctl submit` example needs `--coordinator` if this cluster is not at the default address.
    let option = if cluster.url == URL_DEFAULT { String::new() } else { format!(" --coordinator {}", cluster.url) };
    let web = if is_private_output(std::io::stdout().as_fd()) { &cluster.link } else { &cluster.http };
    let mut text = format!("the cluster is ready: workers {workers}, slots {slots}\n");
    for (name, value) in [
        ("coordinator", cluster.url.clone()),
        ("web", web.clone()),
        ("state", cluster.data_dir.join("state").display().to_string()),
        ("logs", cluster.data_dir.join("logs").display().to_string()),
    ] {
        text.push_str(&format!("  {name:<12}{value}\n"));
    }

    for (name, id) in cluster.processes() {
        text.push_str(&format!("  {name:<11} process {id}\n"));
    }

    text.push_str(&format!("submit a job from another terminal:\n  efctl submit job.sql{option}\n"));
    text.push_str("Ctrl-C ends the cluster\n");
    text
}

/// The signals that stop the cluster: Ctrl-C, SIGTERM, and SIGHUP from a closed terminal.
struct ShutdownSignals {
    interrupt: Signal,
    terminate: Signal,
    /// None if SIGHUP is ignored, as under `nohup`: the cluster then outlives its terminal.
    hangup: Option<Signal>,
}

impl ShutdownSignals {
    fn new() -> Result<ShutdownSignals, String> {
        let handler = |kind| signal(kind).map_err(|e| format!("cannot handle signals: {e}"));
        let ignored = resources::ignores(libc::SIGHUP);
        Ok(ShutdownSignals {
            interrupt: handler(SignalKind::interrupt())?,
            terminate: handler(SignalKind::terminate())?,
            hangup: if ignored { None } else { Some(handler(SignalKind::hangup())?) },
        })
    }

    async fn until_ended(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(_) = async { self.hangup.as_mut()?.recv().await } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiers_are_given_with_or_without_a_site() {
        assert_eq!(tier("Gateway:hall-1"), Ok(("gateway".into(), Some("hall-1".into()))));
        assert_eq!(tier("cloud"), Ok(("cloud".into(), None)));
        assert!(tier("orbit").expect_err("unknown").contains("device, gateway, regional, cloud"));
        assert!(tier("gateway:").is_err());
    }
}
