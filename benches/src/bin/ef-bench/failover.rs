//! `ef-bench failover [--rounds N]`: measures what three coordinators cost, and what a change of leader costs. Needs root,
//! because the coordinators run in network namespaces. Prints one JSON line per measurement.

#![expect(clippy::disallowed_methods, reason = "a bench measures time")]

use anyhow::{Result, anyhow};
use ef_client::remote::Client;
use ef_proto::wire::generated::access::CreateTokenRequest;
use ef_proto::wire::generated::control::ListCoordinatorsRequest;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::netns::NamespaceNetwork;
use serde_json::json;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::sleep;

#[derive(clap::Args)]
pub struct Args {
    /// How often the leader is lost in each way
    #[arg(long, default_value_t = 10)]
    rounds: usize,
}

/// A job whose output does not wait for checkpoints.
const PRINTS: &str = "SET 'execution.checkpointing.interval' = '1 s';
    CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '200');
    CREATE TABLE printed (n INT) WITH ('connector' = 'print');
    INSERT INTO printed SELECT n FROM numbers;";

const POLL: Duration = Duration::from_millis(10);
const COMMITS: usize = 500;

/// How long the output is watched after each fault: longer than a new leader waits for workers.
const WATCH: Duration = Duration::from_secs(17);

pub fn run(args: Args) -> Result<()> {
    let net = NamespaceNetwork::new(4).map_err(|lack| anyhow!(lack))?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let one = commit_ms(&net, 1).await?;
        let three = commit_ms(&net, 3).await?;
        println!("{}", json!({ "bench": "commit", "one_ms": one, "three_ms": three, "ratio": three / one }));
        failover(&net, args.rounds).await
    })
}

fn owner(group: &TestGroup, member: usize) -> Result<Client> {
    Ok(Client::connect(&group.data_dir(member).display().to_string(), false)?)
}

fn median_and_max_ms(mut times: Vec<Duration>) -> [f64; 2] {
    times.sort();
    [times.len() / 2, times.len() - 1].map(|at| times[at].as_micros() as f64 / 1000.0)
}

/// The median time of a change that is sent to the leader.
async fn commit_ms(net: &NamespaceNetwork, coordinators: usize) -> Result<f64> {
    let work = tempfile::tempdir()?;
    let mut options = TestGroupOptions::in_namespaces(net);
    options.hosts.truncate(coordinators);
    let group = TestGroup::start(work.path(), options);
    let leader = owner(&group, group.await_voters(coordinators))?;
    let mut times = Vec::new();
    for number in 0..COMMITS {
        let role = "viewer".into();
        let name = format!("v{number}");
        let began = Instant::now();
        leader.create_token(CreateTokenRequest { role, name, ..CreateTokenRequest::default() }).await?;
        times.push(began.elapsed());
    }
    Ok(median_and_max_ms(times)[0])
}

async fn failover(net: &NamespaceNetwork, rounds: usize) -> Result<()> {
    let work = tempfile::tempdir()?;
    let mut group = TestGroup::start(work.path(), TestGroupOptions::in_namespaces(net));
    group.add_workers(1, 0);
    let job = group.ctl.submit("prints", PRINTS, &[]);
    let output = work.path().join("logs/w1.out");
    group.ctl.wait_checkpoint(&job, 0);

    let undisturbed = longest_gap(&output, WATCH).await?;
    for fault in ["SIGTERM", "kill -9", "silent cut"] {
        let mut elections = Vec::new();
        let mut gaps = Vec::new();
        for round in 0..rounds {
            let leader = group.await_voters(3);
            let survivors = [owner(&group, (leader + 1) % 3)?, owner(&group, (leader + 2) % 3)?];
            match fault {
                "SIGTERM" => group.signal(leader, libc::SIGTERM),
                "kill -9" => group.kill(leader),
                _ => (0..4).filter(|host| *host != leader).for_each(|host| net.cut(leader, host)),
            }
            let watch = if round == 0 { WATCH } else { WATCH / 4 };
            let (elected, gap) = tokio::join!(election(&survivors), longest_gap(&output, watch));
            elections.push(elected?);
            gaps.push(gap?);
            if fault == "silent cut" { net.heal_all() } else { group.restart(leader) }
        }

        let [median, longest] = median_and_max_ms(elections);
        let [_, gap] = median_and_max_ms(gaps);
        let line = json!({
            "bench": "failover", "fault": fault, "election_median_ms": median, "election_max_ms": longest,
            "output_gap_max_ms": gap, "undisturbed_gap_max_ms": undisturbed.as_millis(),
            "restarts": group.ctl.json(&["get", "jobs"])[0]["restarts"],
        });
        println!("{line}");
    }
    Ok(())
}

/// The time until one of these coordinators is the leader.
async fn election(survivors: &[Client]) -> Result<Duration> {
    let began = Instant::now();
    loop {
        for survivor in survivors {
            let listed = survivor.list_coordinators(ListCoordinatorsRequest {}).await?;
            if listed.leader == listed.answered_by {
                return Ok(began.elapsed());
            }
        }
        sleep(POLL).await;
    }
}

/// The longest time within `watch` for which a file does not grow.
async fn longest_gap(file: &Path, watch: Duration) -> Result<Duration> {
    let began = Instant::now();
    let mut longest = Duration::ZERO;
    let mut grown = began;
    let mut bytes = 0;

    while began.elapsed() < watch {
        longest = longest.max(grown.elapsed());
        let now = std::fs::metadata(file)?.len();
        if std::mem::replace(&mut bytes, now) != now {
            grown = Instant::now();
        }
        sleep(POLL).await;
    }
    Ok(longest)
}
