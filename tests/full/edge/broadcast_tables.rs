//! A table of rules in the cloud drives alarms at gateways and devices, also while they are offline or are killed.

use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::{await_site, listed};
use ef_tests::process::TestProcess;
use ef_tests::program;
use ef_tests::proxy::LinkProxy;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use ef_tests::servers::postgres::PostgresDatabase;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

const FOLLOW: &str = "'connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms'";

/// The revision of each rule, by its id.
type Rules = BTreeMap<u64, u64>;

/// A reading exceeds every limit, so its alarms show the whole version of the rules that it was joined with.
fn sql(postgres: &PostgresDatabase) -> String {
    let tier = |tier: &str| {
        format!(
            "CREATE TABLE {tier}_readings (seq BIGINT, now AS PROCTIME()) WITH ({FOLLOW}, 'tier' = '{tier}');
             CREATE TABLE {tier}_alarms (seq BIGINT, id INT, revision INT)
             WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'json', 'tier' = '{tier}');
             INSERT INTO {tier}_alarms SELECT r.seq, rule.id, rule.revision
             FROM {tier}_readings AS r JOIN rules FOR SYSTEM_TIME AS OF r.now AS rule ON r.seq > rule.most;"
        )
    };
    format!(
        "SET 'execution.checkpointing.interval' = '300 ms';
         CREATE TABLE rules (id INT, revision INT, most BIGINT, PRIMARY KEY (id) NOT ENFORCED)
         WITH ('connector' = 'postgres', 'url' = '{}', 'username' = 'postgres', 'table-name' = 'rules',
           'scan.mode' = 'snapshot', 'scan.interval' = '100 ms', 'tier' = 'cloud');
         {} {}",
        postgres.url(),
        tier("gateway"),
        tier("device")
    )
}

fn arrive(site: &Path, name: u64, rows: &str) {
    std::fs::write(site.join("next"), rows).expect("writable");
    std::fs::rename(site.join("next"), site.join(format!("in/{name:06}.csv"))).expect("writable");
}

/// For each reading of a site, the rules that raised an alarm.
fn alarms(site: &Path) -> BTreeMap<u64, Rules> {
    let mut found = BTreeMap::<u64, Rules>::new();
    for row in objects(&directory(&site.join("alarms"))) {
        let [seq, id, revision] = ["seq", "id", "revision"].map(|name| row[name].as_u64().expect("a number"));
        assert_eq!(
            found.entry(seq).or_default().insert(id, revision),
            None,
            "{}: alarm {seq} is repeated",
            site.display()
        );
    }
    found
}

struct Plant {
    postgres: PostgresDatabase,
    /// Every version of the table, oldest first.
    versions: Vec<Rules>,
    sites: Vec<PathBuf>,
    readings: u64,
    random: SmallRng,
}

impl Plant {
    /// Commits transactions of ten changes each. Rule 0 is never deleted, so every reading raises an alarm.
    fn change(&mut self, transactions: usize) {
        let mut script = String::new();
        for _ in 0..transactions {
            let (mut rules, revision) = (self.versions.last().cloned().unwrap_or_default(), self.versions.len() as u64);
            script += "BEGIN;";
            for change in 0..10 {
                let id = if change == 0 { 0 } else { self.random.random_range(1..60) };
                script += &format!("DELETE FROM rules WHERE id = {id};");
                rules.remove(&id);
                if id == 0 || self.random.random_bool(0.7) {
                    script += &format!("INSERT INTO rules VALUES ({id}, {revision}, -1);");
                    rules.insert(id, revision);
                }
            }
            script += "COMMIT; SELECT pg_sleep(0.01);";
            self.versions.push(rules);
        }
        self.postgres.ask(&script);
    }

    fn read(&mut self) -> u64 {
        self.readings += 1;
        self.sites.iter().for_each(|site| arrive(site, self.readings, &format!("{}\n", self.readings)));
        self.readings
    }

    /// The rules that a new reading meets at a site.
    fn in_force(&mut self, site: usize) -> Rules {
        let seq = self.read();
        wait::found(PATIENCE, || alarms(&self.sites[site]).remove(&seq))
            .unwrap_or_else(|| panic!("site {site} raises no alarm {seq}"))
    }

    fn await_newest(&mut self, sites: std::ops::Range<usize>) {
        for site in sites {
            assert!(
                wait::until(PATIENCE, || Some(&self.in_force(site)) == self.versions.last()),
                "site {site} keeps old rules"
            );
        }
    }
}

#[test]
fn each_alarm_follows_from_a_version_of_the_rules_and_all_copies_end_equal() {
    let postgres = PostgresDatabase::create("broadcast");
    postgres.ask("CREATE TABLE rules (id int PRIMARY KEY, revision int, most bigint)");
    let (work, sql) = (tempfile::tempdir().expect("a temporary directory"), sql(&postgres));
    let mut cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let link = LinkProxy::start(cloud.address, 0);
    let mut gateways = ["a", "b"].map(|name| cloud.child(&work.path().join(name), "gateway", name));
    let parent = format!("http://{}", link.address());
    let mut remote =
        ServeProcess::start(&work.path().join("c"), &["--tier", "gateway", "--site", "c", "--parent", &parent]);
    let (binary, door) = (program::build(work.path(), &sql, &["--tier", "device"]), work.path().join("door"));
    std::fs::create_dir_all(door.join("in")).expect("writable");
    let parent = format!("http://{}", gateways[0].address);
    let start_device = || {
        let mut command = Command::new(&binary);
        command.args(["--state-dir", "data", "--parent", &parent, "--site", "a/door"]).current_dir(&door);
        TestProcess::start("door", command, &door).expect("it starts")
    };
    let mut device = start_device();
    let sites = ["a", "b", "door", "c"].map(|name| work.path().join(name)).to_vec();
    let mut plant =
        Plant { postgres, versions: Vec::new(), sites, readings: 0, random: SmallRng::seed_from_u64(seed()) };
    plant.change(3);
    // This reading is older than the first copy. It must wait for the rules, and not pass without an alarm.
    plant.read();
    await_site(&cloud, "a", "its device", |site| site["tiers"][0] == "device");
    cloud.ctl.submit("alarms", &sql, &[]);
    plant.await_newest(0..4);

    link.cut();
    let before = plant.versions.last().cloned();
    for round in 0..5 {
        plant.change(20);
        plant.read();
        match round {
            0 => gateways[1].restart(),
            1 => cloud.restart(),
            2 => remote.restart(),
            3 => {
                drop(device);
                device = start_device();
            }
            _ => gateways[0].restart(),
        }
        plant.read();
    }
    plant.await_newest(0..3);
    assert_eq!(Some(plant.in_force(3)), before, "the offline gateway works on its copy, also after its restart");
    await_site(&cloud, "c", "its absence", |site| site["state"] != "CONNECTED");
    link.heal();
    plant.await_newest(0..4);

    let last = plant.read();
    for site in &plant.sites {
        assert!(
            wait::until(PATIENCE, || alarms(site).keys().copied().eq(1..=last)),
            "{}: {:?}",
            site.display(),
            alarms(site).keys()
        );
        let version =
            |rules: &Rules| plant.versions.iter().position(|version| version == rules).expect("a version that existed");
        assert!(alarms(site).values().map(version).is_sorted(), "{}: the rules went back", site.display());
    }
    let checksum = |site| Some(listed(&cloud, site)?["jobs"][0]["copies"][0]["checksum"].as_str()?.to_owned());
    let checksums = || ["a", "b", "c", "a/door"].map(checksum).into_iter().collect::<BTreeSet<_>>();
    assert!(wait::until(PATIENCE, || checksums().len() == 1 && !checksums().contains(&None)), "{:?}", checksums());
    let described = cloud.ctl.efctl(&["describe", "site", "c"]).success().stdout;
    assert!(described.contains("Copies of tables") && described.contains("current"), "{described}");
}

#[test]
fn sites_get_their_own_rows_and_totals_over_all_sites() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let _gateways = ["a", "b"].map(|name| cloud.child(&work.path().join(name), "gateway", name));
    arrive(&work.path().join("cloud"), 0, "a,1\nb,2\nelsewhere,3\n");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '300 ms';
         CREATE TABLE limits (site STRING, most INT, PRIMARY KEY (site) NOT ENFORCED) WITH ({FOLLOW}, 'tier' = 'cloud');
         CREATE TABLE readings (seq BIGINT, kind STRING, site STRING METADATA VIRTUAL, now AS PROCTIME()) WITH ({FOLLOW}, 'tier' = 'gateway');
         CREATE VIEW fleet AS SELECT kind, COUNT(*) AS n FROM readings GROUP BY kind;
         CREATE TABLE alarms (seq BIGINT, id INT, revision BIGINT) WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'json', 'tier' = 'gateway');
         INSERT INTO alarms SELECT r.seq, l.most, COALESCE(f.n, 0) FROM readings AS r
         JOIN limits FOR SYSTEM_TIME AS OF r.now AS l ON r.site = l.site
         LEFT JOIN fleet FOR SYSTEM_TIME AS OF r.now AS f ON f.kind = 'pump';"
    );
    cloud.ctl.submit("limits", &sql, &[]);
    arrive(&work.path().join("a"), 0, "0,pump\n");
    arrive(&work.path().join("b"), 0, "0,pump\n");
    for (name, most) in [("a", 1), ("b", 2)] {
        let (site, mut seq) = (work.path().join(name), 0);
        let sees_both_pumps = wait::until(PATIENCE, || {
            seq += 1;
            arrive(&site, seq, &format!("{seq},probe\n"));
            wait::found(PATIENCE, || alarms(&site).remove(&seq)).expect("an alarm") == Rules::from([(most, 2)])
        });
        assert!(sees_both_pumps, "{name}: {:?}", alarms(&site));
        await_site(&cloud, name, "copies of one row", |site| {
            let copies = site["jobs"][0]["copies"].as_array().cloned().unwrap_or_default();
            copies.iter().any(|copy| copy["table"] == "limits" && copy["rows"] == 1)
        });
    }
}

#[test]
fn new_alarm_gets_the_limits_that_the_job_has_read_from_mqtt() {
    let broker = MosquittoServer::start(MosquittoOptions::default());
    let mut publisher = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    publisher.retain("limits/1", r#"{"id":1,"least":2,"most":7,"spare":9}"#).expect("it is taken");

    let work = tempfile::tempdir().expect("a temporary directory");
    let site = work.path().join("a");
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let _gateway = cloud.child(&site, "gateway", "a");

    let write_alarm = |number: u32, table: &str, value: &str| {
        format!(
            "INSERT INTO alarms SELECT seq, {number}, {value}
             FROM readings AS r JOIN {table} FOR SYSTEM_TIME AS OF r.now AS l ON r.pump = l.id;"
        )
    };
    let mut seq = 0;
    let mut await_alarms = |expected: Rules| {
        let has_all = wait::until(PATIENCE, || {
            seq += 1;
            arrive(&site, seq, &format!("{seq},1\n"));
            wait::found(PATIENCE, || alarms(&site).remove(&seq)).expect("an alarm") == expected
        });
        assert!(has_all, "{:?}", alarms(&site));
    };

    let mut sql = format!(
        "SET 'execution.checkpointing.interval' = '300 ms';
         CREATE TABLE limits (id INT, `least` INT, most INT, spare INT, PRIMARY KEY (id) NOT ENFORCED)
         WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'limits/+', 'format' = 'json', 'tier' = 'cloud');
         CREATE TABLE readings (seq BIGINT, pump INT, now AS PROCTIME()) WITH ({FOLLOW}, 'tier' = 'gateway');
         CREATE TABLE alarms (seq BIGINT, id INT, revision INT)
         WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'json', 'tier' = 'gateway'); {}",
        broker.port(),
        write_alarm(1, "limits", "most - `least`")
    );
    let job = cloud.ctl.submit("limits", &sql, &[]);
    let replace = |sql: &str| cloud.ctl.efctl(&["submit", &cloud.ctl.write_sql("new", sql), "--replace", &job]);
    await_alarms(Rules::from([(1, 5)]));

    sql += &write_alarm(2, "limits", "most");
    replace(&sql).success();
    await_alarms(Rules::from([(1, 5), (2, 7)]));

    // No copy has this column, so only a new subscription can provide it.
    let refused = replace(&(sql.clone() + &write_alarm(3, "limits", "spare")));
    assert!(refused.stderr.contains("read the table under another name"), "{}", refused.stderr);

    replace(&(sql + "CREATE TABLE spares LIKE limits;" + &write_alarm(3, "spares", "spare"))).success();
    await_alarms(Rules::from([(1, 5), (2, 7), (3, 9)]));
}
