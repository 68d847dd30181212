//! `efctl explain` and `efctl describe` show the weakest link of each path of a job, and the option that strengthens it.

use ef_tests::EfctlRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer};

const WEAK_PATHS: &str = "
  readings -> alarms: none
    weakest link: sink `alarms` (QoS 0)
    to strengthen it: set `'qos' = '1'`
  readings -> archive: at-least-once
    weakest link: source `readings` (the broker or a publisher may use QoS 1)
    to strengthen it: publish with QoS 2 and require it with `'qos' = '2'`, or set `'mqtt.dedup.key'`
";

const STRENGTHENED_PATHS: &str = "
  readings -> alarms: at-least-once
    weakest link: sink `alarms` (QoS 1 or 2)
  readings -> archive: exactly-once
";

#[test]
fn weakest_link_is_shown_until_its_remedy_is_applied() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let broker = MosquittoServer::start(MosquittoOptions::default());
    let server = ServeProcess::start(work.path(), &[]);
    let mqtt = format!("'connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'format' = 'json'", broker.port());

    for (name, source_options, sink_qos, paths) in [
        ("weak", "", 0, WEAK_PATHS),
        ("qos", ", 'qos' = '2'", 1, STRENGTHENED_PATHS),
        ("keyed", ", 'mqtt.dedup.key' = 'id'", 1, STRENGTHENED_PATHS),
    ] {
        let sql = format!(
            "CREATE TABLE readings (id INT) WITH ({mqtt}, 'topic' = 'readings'{source_options});
             CREATE TABLE archive (id INT) WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'json');
             CREATE TABLE alarms (id INT) WITH ({mqtt}, 'topic' = 'alarms', 'qos' = '{sink_qos}');
             INSERT INTO archive SELECT id FROM readings;
             INSERT INTO alarms SELECT id FROM readings WHERE id > 90;"
        );
        let file = server.ctl.write_sql(name, &sql);

        let local = EfctlRun::new(work.path(), &["explain", &file]).done();
        let remote = server.ctl.efctl(&["explain", &file, "--places"]);
        for plan in [local.success().stdout, remote.success().stdout] {
            let section = plan.split_once("Guarantees from end to end:").map(|(_, section)| section.trim_end());
            assert_eq!(section, Some(paths.trim_end()), "{plan}");
        }

        let job = server.ctl.submit(name, &sql, &[]);
        let description = server.ctl.efctl(&["describe", "job", &job]).success().stdout;
        assert!(description.contains(&format!("Guarantees:{paths}")), "{description}");
    }
}
