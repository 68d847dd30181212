//! `ef-bench operators [--events N] [--flink] [QUERY…]`: measures joins, Top-N, deduplication and OVER windows with
//! `efctl run -p 2`, on generated files of Nexmark events and sensor readings. With `--flink`, Flink (`benches/flink`)
//! runs the same SQL on the same files. Prints a JSON line per query and engine: CPU seconds of the engine's process
//! per million events, including startup (Flink's startup is excluded), and peak RSS.

use anyhow::{Context, Result, ensure};
use ef_benches::flink;
use ef_benches::process::{self, JobResourceUsage};
use ef_benches::sensor;
use serde_json::json;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::process::{Command, Stdio};

#[derive(clap::Args)]
pub struct Args {
    /// Number of sensor readings, and also of Nexmark events: out of 50 events, 1 is a person, 3 are auctions and the
    /// rest are bids
    #[arg(long, default_value_t = 2_000_000)]
    events: u64,
    /// Also run Flink; Maven downloads it on first use
    #[arg(long)]
    flink: bool,
    /// State backend: `memory` or `rocksdb`
    #[arg(long, default_value = "memory")]
    backend: String,
    /// Names of the queries to run; by default all
    queries: Vec<String>,
}

/// The benchmark queries, each as (name, result columns, SQL).
const QUERIES: &[(&str, &str, &str)] = &[
    (
        "q3",
        "name STRING, city STRING, state STRING, id BIGINT",
        "SELECT p.name, p.city, p.state, a.id FROM auction AS a JOIN person AS p ON a.seller = p.id
         WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA')",
    ),
    (
        "q4",
        "category BIGINT, final BIGINT",
        "SELECT category, AVG(final) FROM (SELECT MAX(b.price) AS final, a.category FROM auction AS a JOIN bid AS b ON a.id = b.auction
         WHERE b.`dateTime` BETWEEN a.`dateTime` AND a.expires GROUP BY a.id, a.category) AS q GROUP BY category",
    ),
    (
        "q7",
        "auction BIGINT, price BIGINT, bidder BIGINT, placed TIMESTAMP(3)",
        "SELECT b.auction, b.price, b.bidder, b.`dateTime` FROM bid AS b
         JOIN (SELECT MAX(price) AS price, window_end FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(`dateTime`), INTERVAL '10' SECOND))
               GROUP BY window_start, window_end) AS m ON b.price = m.price
         WHERE b.`dateTime` BETWEEN m.window_end - INTERVAL '10' SECOND AND m.window_end",
    ),
    (
        "q9",
        "id BIGINT, category BIGINT, bidder BIGINT, price BIGINT",
        "SELECT id, category, bidder, price FROM (SELECT a.id, a.category, b.bidder, b.price,
           ROW_NUMBER() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.`dateTime` ASC) AS place
         FROM auction AS a JOIN bid AS b ON a.id = b.auction WHERE b.`dateTime` BETWEEN a.`dateTime` AND a.expires) WHERE place <= 1",
    ),
    (
        "q18",
        "auction BIGINT, bidder BIGINT, price BIGINT, placed TIMESTAMP(3)",
        "SELECT auction, bidder, price, `dateTime` FROM (SELECT *,
           ROW_NUMBER() OVER (PARTITION BY bidder, auction ORDER BY `dateTime` DESC) AS place FROM bid) WHERE place <= 1",
    ),
    (
        "q19",
        "auction BIGINT, bidder BIGINT, price BIGINT, place BIGINT",
        "SELECT auction, bidder, price, place FROM (SELECT *,
           ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price DESC) AS place FROM bid) WHERE place <= 10",
    ),
    (
        "q20",
        "auction BIGINT, bidder BIGINT, price BIGINT, itemName STRING, seller BIGINT",
        "SELECT b.auction, b.bidder, b.price, a.itemName, a.seller FROM bid AS b JOIN auction AS a ON b.auction = a.id
         WHERE a.category = 10",
    ),
    (
        "over",
        "device_id STRING, moment TIMESTAMP_LTZ(3), mean DOUBLE, highest DOUBLE",
        "SELECT device_id, moment, AVG(temperature) OVER w, MAX(vibration) OVER w FROM reading
         WINDOW w AS (PARTITION BY device_id ORDER BY moment ROWS BETWEEN 9 PRECEDING AND CURRENT ROW)",
    ),
    (
        "interval",
        "device_id STRING, moment TIMESTAMP_LTZ(3), temperature DOUBLE, pressure DOUBLE",
        "SELECT hot.device_id, hot.moment, hot.temperature, later.pressure FROM reading AS hot JOIN reading AS later
         ON hot.device_id = later.device_id AND later.moment BETWEEN hot.moment AND hot.moment + INTERVAL '5' SECOND
         WHERE hot.temperature > 75",
    ),
];

fn efctl(work: &Path, sql: &str) -> Result<JobResourceUsage> {
    let efctl = std::env::current_exe()?.with_file_name("efctl");
    std::fs::write(work.join("job.sql"), sql)?;
    let mut command = Command::new(&efctl);
    command.args(["run", "job.sql", "--quiet", "-p", "2", "--state-dir", "state", "--fresh"]).current_dir(work);
    process::wait(command.stdin(Stdio::null()).spawn().with_context(|| efctl.display().to_string())?)
}

/// Writes the generated sensor readings to two files that cover the same time range, one per source subtask.
fn readings(data: &Path, rows: u64) -> Result<()> {
    let all = BufReader::new(File::open(sensor::file(data, rows)?)?);
    std::fs::create_dir(data.join("reading"))?;
    let file = |name: &str| File::create(data.join("reading").join(name)).map(BufWriter::new);
    let mut files = [file("even.json")?, file("odd.json")?];
    for (row, line) in all.lines().enumerate() {
        writeln!(files[row % 2], "{}", line?)?;
    }
    Ok(files.iter_mut().try_for_each(Write::flush)?)
}

pub fn run(args: Args) -> Result<()> {
    let unknown = args.queries.iter().find(|name| !QUERIES.iter().any(|query| query.0 == **name));
    ensure!(unknown.is_none(), "there is no query {unknown:?}");
    let work = tempfile::tempdir()?;
    let tables = Path::new(env!("CARGO_MANIFEST_DIR")).join("flink/operators.sql");
    let tables = std::fs::read_to_string(&tables).with_context(|| tables.display().to_string())?;
    let data = work.path().join("data").display().to_string();
    let declared = tables.replace("${DATA}", &data);
    readings(Path::new(&data), args.events)?;

    let mut made = declared.clone();
    for table in ["person", "auction", "bid"] {
        made += &format!(
            "CREATE TABLE {table}_made WITH ('connector' = 'nexmark', 'nexmark.table' = '{table}', 'events.num' = '{}') \
             LIKE {table} (EXCLUDING OPTIONS);\nINSERT INTO {table} SELECT * FROM {table}_made;\n",
            args.events
        );
    }

    efctl(work.path(), &made).context("cannot generate the input")?;
    let line = |query: &str, engine: &str, measurements: JobResourceUsage| {
        let million = args.events as f64 / 1e6;
        json!({
            "workload": query,
            "engine": engine,
            "events": args.events,
            "cpu_seconds_per_million_events": (measurements.cpu / million * 1e3).round() / 1e3,
            "elapsed_seconds": (measurements.elapsed * 1e2).round() / 1e2,
            "peak_rss_mb": measurements.rss_mb,
        })
    };

    let wanted = |name: &str| args.queries.is_empty() || args.queries.iter().any(|wanted| wanted == name);
    for (name, columns, query) in QUERIES.iter().filter(|query| wanted(query.0)) {
        let sink =
            format!("CREATE TABLE results ({columns}) WITH ('connector' = 'blackhole');\nINSERT INTO results {query}");
        let sql = format!(
            "SET 'execution.checkpointing.interval' = '1 s';\nSET 'state.backend' = '{}';\n{declared}{sink};",
            args.backend
        );
        println!("{}", line(name, "edgeflow", efctl(work.path(), &sql)?));
        if args.flink {
            let file = work.path().join("flink.sql");
            std::fs::write(&file, format!("{declared}{sink}"))?;
            println!("{}", line(name, "flink", flink::run(&file, &[("ROWS", args.events.to_string())])?));
        }
    }
    Ok(())
}
