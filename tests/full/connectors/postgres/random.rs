//! Random PostgreSQL schemas are copied into three sinks, while other clients write, the job is killed, and each restart
//! declares the columns in another order. In the end the sinks must equal the source table.
//!
//! `EDGEFLOW_POSTGRES_SCHEMAS` sets the number of schemas, and `EDGEFLOW_SEED` the seed of the first.

mod schema;

use super::until_answer;
use ef_tests::rows::directory;
use ef_tests::servers::pgbouncer::PgBouncer;
use ef_tests::servers::postgres::PostgresDatabase;
use ef_tests::table::objects;
use ef_tests::{EfctlRun, wait};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use schema::{REFUSED, RandomSchema};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// The number of rows that exist at the start, and the first row number that no writer uses.
const OLD_ROWS: u32 = 200;
const ROWS: u32 = 2000;

#[test]
fn sinks_equal_the_source_table_for_random_schemas() {
    let direct = PostgresDatabase::create("random_schemas");
    let pooler = PgBouncer::start(&direct, None);
    let number = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let first = number("EDGEFLOW_SEED", 0);
    for seed in first..first + number("EDGEFLOW_POSTGRES_SCHEMAS", 4) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (schema, is_pooled) = (RandomSchema::draw(&mut rng), rng.random_bool(0.3));
        println!("EDGEFLOW_SEED={seed}: {schema:?}, pooled: {is_pooled}");
        direct.ask(&format!("DROP SCHEMA public CASCADE; CREATE SCHEMA public; {}", schema.create(OLD_ROWS, &mut rng)));
        copy(&schema, &direct, if is_pooled { &pooler.database } else { &direct }, &mut rng);
    }
}

/// The transactions of one writer. Each stays open for a while after it has taken its keys, and some are rolled back.
fn transactions(schema: &RandomSchema, first: u32, rng: &mut SmallRng) -> String {
    let transaction = |at: u32| {
        let (from, seconds) = (first + 20 * at, rng.random_range(0.0..0.15));
        let end = if rng.random_bool(0.15) { "ROLLBACK" } else { "COMMIT" };
        format!("BEGIN; {}; SELECT pg_sleep({seconds}); {end};", schema.insert(from..from + rng.random_range(1..20)))
    };
    (0..15).map(transaction).collect()
}

/// `used`: the database as the job reaches it.
fn copy(schema: &RandomSchema, direct: &PostgresDatabase, used: &PostgresDatabase, rng: &mut SmallRng) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let start = |rng: &mut SmallRng| {
        let sql = format!("SET 'execution.checkpointing.interval' = '40 ms'; {}", schema.job(used, ROWS, rng));
        let parallelism = rng.random_range(1..4).to_string();
        EfctlRun::sql(work.path(), &sql)
            .args(&["--state-dir", "state", "-p", &parallelism])
            .start()
            .expect("efctl starts")
    };
    let writers = if schema.is_followed { 3 } else { 0 };
    let scripts: Vec<String> = (0..writers).map(|writer| transactions(schema, OLD_ROWS + 500 * writer, rng)).collect();
    let mut running = start(rng);
    let mut running = std::thread::scope(|scope| {
        for script in &scripts {
            scope.spawn(move || direct.ask(script));
        }
        for _ in 0..rng.random_range(1..4) {
            // Wait for progress. While the sink is then locked, its rows stay in the checkpoints.
            let progress =
                format!("SELECT count(*), count(*) = (SELECT count(*) FROM src WHERE NOT {REFUSED}) FROM appended");
            let (before, mut looks) = (direct.ask(&progress), 0..40);
            let has_progressed = || {
                wait::nap(Duration::from_millis(20));
                before.ends_with('t') || looks.next().is_none() || direct.ask(&progress) != before
            };
            running.until(has_progressed).expect("the number of looks is limited");
            let lock = rng.random_bool(0.6).then(|| direct.begin("LOCK appended IN EXCLUSIVE MODE"));
            wait::lasting(Duration::from_millis(rng.random_range(0..250)));
            if running.ended() {
                break;
            }
            drop((running, lock));
            running = start(rng);
            if used.port == direct.port && rng.random() {
                direct.hang_up(2, 150).expect("it answers");
            }
        }
        running
    });
    let differences = schema.differences(ROWS);
    let refused = direct.ask(&format!("SELECT n FROM src WHERE {REFUSED}"));
    let refused: BTreeSet<String> = refused.lines().map(str::to_owned).collect();
    if schema.is_followed {
        until_answer(&mut running, direct, &differences, "");
        running.until(|| reported(work.path()) == refused).expect("the refused rows are reported");
        running.signal(libc::SIGINT);
        running.wait().expect("it stops");
    } else {
        running.wait().expect("it ends").success();
    }
    assert_eq!((direct.ask(&differences), reported(work.path())), (String::new(), refused));
}

/// The numbers of the rows in the error table.
fn reported(work: &Path) -> BTreeSet<String> {
    let number = |raw: &str| objects(raw)[0]["n"].as_str().expect("the row has a number").to_owned();
    objects(&directory(&work.join("errors"))).iter().map(|row| number(row["raw"].as_str().expect("a string"))).collect()
}
