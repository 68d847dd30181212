//! Jobs from public bug reports give their independently computed results against real servers, at any parallelism.

use super::mqtt::{start_broker, subscribed};
use ef_tests::fleet::ServeProcess;
use ef_tests::recorded::{difference, left};
use ef_tests::servers::mosquitto::{MosquittoOptions, TestMqttLogin};
use ef_tests::servers::postgres::PostgresDatabase;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, shared};
use std::fs;
use std::time::Duration;

const PARALLELISMS: [&str; 2] = ["1", "4"];

struct RecordedCase(&'static str);

impl RecordedCase {
    fn read(&self, file: &str) -> String {
        shared::text(&ef_tests::data("cases").join(self.0).join(file))
    }

    /// The SQL of a file, for the test server's user.
    fn read_sql(&self, file: &str) -> String {
        self.read(file).replace("'username' = 'me'", "'username' = 'postgres'")
    }

    /// Compares rows, or a changelog of them, with the expected ones.
    fn compare(&self, printed: &str) -> Result<(), String> {
        difference(left(printed)?, objects(&self.read("expected.txt")))
    }
}

#[test]
fn debezium_events_without_the_old_row_give_exact_groups() {
    let case = RecordedCase("85-debezium-without-the-old-row");
    for parallelism in PARALLELISMS {
        let work = tempfile::tempdir().expect("a temporary directory");
        fs::write(work.path().join("changes"), case.read("changes.ndjson")).expect("writable");

        let run = EfctlRun::sql(work.path(), &case.read("job.sql")).args(&["-p", parallelism, "-D", "changes=changes"]);
        assert_eq!(case.compare(&run.done().success().stdout), Ok(()), "-p {parallelism}");
    }
}

#[test]
fn join_of_two_changelogs_leaves_one_row_per_key_in_postgres() {
    let case = RecordedCase("87-wide-table-from-two-changelogs");
    for parallelism in PARALLELISMS {
        let work = tempfile::tempdir().expect("a temporary directory");
        for file in ["orders.ndjson", "depots.ndjson"] {
            fs::write(work.path().join(file), case.read(file)).expect("writable");
        }
        let postgres = PostgresDatabase::create(&format!("wide_{parallelism}"));
        postgres.ask("CREATE TABLE wide (id int PRIMARY KEY, items int, depot text, written timestamptz)");

        let url = format!("url={}", postgres.url());
        EfctlRun::sql(work.path(), &case.read_sql("job.sql")).args(&["-p", parallelism, "-D", &url]).done().success();

        let rows = postgres.ask("SELECT row_to_json(r) FROM (SELECT id, items, depot FROM wide) r");
        assert_eq!(case.compare(&rows), Ok(()), "-p {parallelism}");
    }
}

#[test]
fn totals_after_a_broadcast_join_continue_when_a_column_is_added() {
    let case = RecordedCase("90-a-column-added-to-a-running-job");
    for parallelism in PARALLELISMS {
        let work = tempfile::tempdir().expect("a temporary directory");
        let sales = work.path().join("sales.ndjson");
        fs::write(work.path().join("shops.csv"), case.read("shops.csv")).expect("writable");
        fs::write(&sales, case.read("first.ndjson")).expect("writable");

        let postgres = PostgresDatabase::create(&format!("totals_{parallelism}"));
        postgres.ask("CREATE TABLE totals (region text PRIMARY KEY, cards bigint, cents bigint)");
        let reaches = |cents| wait::until(PATIENCE, || postgres.ask("SELECT sum(cents) FROM totals").trim() == cents);

        let service = ServeProcess::start(&work.path().join("service"), &[]);
        let directory = format!("dir={}", work.path().display());
        let url = format!("url={}", postgres.url());
        let flags = ["-p", parallelism, "-D", &directory, "-D", &url];
        service.ctl.submit("before", &case.read_sql("before.sql"), &flags);
        assert!(reaches("49725"), "-p {parallelism}: {}", service.tail());

        postgres.ask("ALTER TABLE totals ADD discount bigint");
        let file = service.ctl.write_sql("job", &case.read_sql("job.sql"));
        service
            .ctl
            .efctl(&[&["submit", &file, "--replace", "sales", "--allow-non-restored-state"], &flags[..]].concat())
            .success();

        let mut appended = fs::OpenOptions::new().append(true).open(&sales).expect("writable");
        std::io::Write::write_all(&mut appended, case.read("later.ndjson").as_bytes()).expect("writable");
        assert!(reaches("95830"), "-p {parallelism}: {}", service.tail());
        assert_eq!(case.compare(&postgres.ask("SELECT row_to_json(totals) FROM totals")), Ok(()), "-p {parallelism}");
    }
}

#[test]
fn deduplicated_rows_stay_punctual_over_a_pause() {
    /// Twice the table's idle timeout.
    const PAUSE: Duration = Duration::from_secs(4);

    let case = RecordedCase("98-deduplication-over-a-pause");
    for parallelism in PARALLELISMS {
        let work = tempfile::tempdir().expect("a temporary directory");
        let broker = start_broker(MosquittoOptions::default());
        let address = format!("mqtt=127.0.0.1:{}", broker.port());
        let run = EfctlRun::sql(work.path(), &case.read("job.sql")).args(&["-p", parallelism, "-D", &address]);
        let running = run.start().expect("efctl starts");
        assert!(subscribed(&broker, 1), "{}", running.logged());

        let mut session = broker.session(&TestMqttLogin::new("line")).expect("a session");
        let mut publish = |file| {
            let payloads: Vec<Vec<u8>> = case.read(file).lines().map(|line| line["parts\t".len()..].into()).collect();
            session.publish("parts", &payloads).expect("the broker accepts them");
        };
        publish("first.txt");
        std::thread::sleep(PAUSE);
        publish("later.txt");

        wait::until(PATIENCE, || running.printed().matches('\n').count() >= 2);
        running.signal(libc::SIGINT);
        let done = running.wait().expect("it stops");
        assert_eq!(case.compare(&done.stdout), Ok(()), "-p {parallelism}: {}", done.stderr);
    }
}
