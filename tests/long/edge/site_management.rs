//! Sites are upgraded, configured and observed from their cloud. `make fleet-test` upgrades twenty sites.

use crate::full::cluster::priorities::{echo, longest_delay};
use ef_tests::disk::TmpfsDisk;
use ef_tests::fleet::ServeProcess;
use ef_tests::numbered::{self, NumberFeeder};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer};
use ef_tests::wait::{self, PATIENCE};
use rand::{Rng, SeedableRng};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// A cloud with a signing key.
struct Cloud {
    serve: ServeProcess,
    work: tempfile::TempDir,
}

impl Cloud {
    fn start() -> Cloud {
        let work = tempfile::tempdir().expect("a temporary directory");
        let serve = ServeProcess::start(&work.path().join("cloud"), &[]);
        for key in ["ours", "theirs"] {
            serve.ctl.efctl(&["release", "keygen", key]).success();
        }
        Cloud { serve, work }
    }

    fn directory(&self, site: &str) -> PathBuf {
        self.work.path().join(site.replace('/', "-"))
    }

    /// Starts a site that accepts our releases, and rolls back after `timeout`.
    fn site(&self, parent: &ServeProcess, name: &str, tier: &str, timeout: &str) -> ServeProcess {
        let parent = format!("http://{}", parent.address);
        let upgrades = ["--upgrade-key", "../cloud/ours.pub", "--upgrade-timeout", timeout];
        ServeProcess::start(
            &self.directory(name),
            &[&["--site", name, "--tier", tier, "--parent", &parent], &upgrades[..]].concat(),
        )
    }

    /// Adds a release: a script that runs `before`, and then the binary under test. It has 4 MB, so that it comes in parts.
    fn release(&self, version: &str, key: &str, before: &str) {
        let mut padding = vec![0; 4 << 20];
        rand::rngs::SmallRng::seed_from_u64(1).fill_bytes(&mut padding);
        let script =
            format!("#!/bin/sh\n{before}\nexec '{}' \"$@\"\n{}\n", ef_tests::efctl().display(), "#".repeat(200));
        fs::write(self.serve.ctl.directory().join(version), [script.as_bytes(), &padding].concat()).expect("ours");
        let sign =
            ["release", "sign", version, "--key", key, "--version", version, "--architecture", std::env::consts::ARCH];
        let file = self.serve.ctl.efctl(&sign).success().stdout;
        self.serve.ctl.efctl(&["release", "add", file.trim()]).success();
    }

    fn sites(&self) -> Vec<Value> {
        let listed = self.serve.ctl.json(&["get", "sites"]);
        listed.as_array().or(listed["sites"].as_array()).cloned().expect("a list")
    }

    /// The names of the sites for which this is true.
    fn those(&self, is_it: impl Fn(&Value) -> bool) -> Vec<String> {
        self.sites()
            .iter()
            .filter(|site| is_it(site))
            .map(|site| site["name"].as_str().expect("a name").into())
            .collect()
    }

    #[track_caller]
    fn until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let is_met = wait::until(2 * PATIENCE, || {
            condition() || {
                wait::nap(Duration::from_millis(200));
                false
            }
        });
        assert!(
            is_met,
            "waited in vain for {what}\n{}{}",
            self.serve.ctl.efctl(&["get", "sites", "-o", "wide"]).stdout,
            self.logs("*")
        );
    }

    fn logs(&self, site: &str) -> String {
        self.serve.ctl.efctl(&["logs", "--site", site]).success().stdout
    }

    /// Upgrades to a release that must stop at the first site, with this cause wherever users look for it.
    #[track_caller]
    fn halts(&self, version: &str, cause: &str) {
        let run = self.serve.ctl.efctl(&["upgrade", "sites", "--to", version, "--wait=200s"]);
        assert!(
            run.code == Some(1) && run.stdout.contains("HALTED") && run.stdout.contains(cause),
            "{}{}",
            run.stdout,
            run.stderr
        );
        assert_eq!(self.those(|site| site["release"]["target"] == version).len(), 1);
        self.serve.ctl.await_finding(&format!("The upgrade to release `{version}` has halted"));
        let own_log = fs::read_to_string(self.serve.ctl.directory().join("serve.err")).expect("the cloud's log");
        for shown in [self.serve.ctl.efctl(&["get", "sites"]).stdout, self.logs("*"), own_log] {
            assert!(shown.contains(cause), "{shown}");
        }
    }
}

/// Waits for a short-lived state of a site.
#[track_caller]
fn catch(what: &str, is_there: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_there() {
        assert!(started.elapsed() < 2 * PATIENCE, "waited in vain for {what}");
        wait::nap(Duration::from_millis(1));
    }
}

#[test]
fn sites_are_upgraded_in_waves_despite_faults_and_bad_releases_stop_at_the_first() {
    let count: usize = std::env::var("EDGEFLOW_UPGRADED_SITES").map_or(4, |count| count.parse().expect("a number"));
    let mut cloud = Cloud::start();
    let names: Vec<String> = (0..count).map(|number| format!("s{number:02}")).collect();
    let (killed, offline, full) = (0, 1, 2);
    let disk = TmpfsDisk::new(&cloud.directory(&names[full]).join("data"), 96).required();
    let mut sites: Vec<ServeProcess> =
        names.iter().map(|name| cloud.site(&cloud.serve, name, "gateway", "60s")).collect();
    cloud.until("all sites", || cloud.sites().len() == count);
    let inputs: Vec<PathBuf> = names.iter().map(|name| cloud.directory(name)).collect();
    let mut feeder = NumberFeeder::start(&inputs, cloud.serve.ctl.directory(), 1, 100);
    // The feeder takes the sites in turn, so each key belongs to one site if their number divides that of the keys.
    let job = cloud.serve.ctl.submit("counts", &numbered::sql(".", ", 'tier' = 'gateway', 'site.key' = 'k'"), &[]);
    cloud.serve.ctl.wait_job(&job, "all sites", PATIENCE, |job| job["sites_running"] == count);

    cloud.release("forged", "theirs", "");
    cloud.halts("forged", "not signed by a key");
    cloud.release("foreign", "ours", "echo 'Illegal instruction' >&2; exit 132");
    cloud.halts("foreign", "Illegal instruction");
    cloud.release("crashing", "ours", "if [ \"$1\" = serve ]; then echo 'panicked at main' >&2; kill -SEGV $$; fi");
    cloud.halts("crashing", "panicked at main");

    sites[offline].kill();
    disk.fill();
    cloud.until("an offline site", || cloud.those(|site| site["state"] == "AWAY") == [names[offline].clone()]);
    cloud.release("good", "ours", "");
    cloud.serve.ctl.efctl(&["upgrade", "sites", "--to", "good"]).success();
    let data = inputs[killed].join("data");
    let state = || {
        fs::read_to_string(data.join("upgrades/state.json"))
            .ok()
            .and_then(|text| serde_json::from_str::<Value>(&text).ok())
    };
    let downloads = || fs::read_dir(data.join("releases")).is_ok_and(|mut files| files.next().is_some());
    catch("the download", downloads);
    sites[killed].restart();
    catch("the switch", || data.join("upgrades/staged.json").exists());
    sites[killed].restart();
    catch("the trial", || data.join("upgrades/trial.json").exists());
    assert_eq!(
        cloud.those(|site| site["release"]["stage"] == "PENDING").len(),
        count - 1,
        "the first wave is one site"
    );
    sites[killed].restart();
    cloud.serve.restart();
    catch("the confirmation", || state().is_some_and(|state| state["current"]["version"] == "good"));
    sites[killed].restart();

    let upgraded = || cloud.those(|site| site["release"]["version"] == "good").len();
    cloud.until("the other sites", || upgraded() == count - 2);
    let listed = cloud.serve.ctl.efctl(&["get", "sites"]).stdout;
    assert!(listed.contains("good DEFERRED: the disk needs") && listed.contains("good PENDING"), "{listed}");
    disk.free();
    sites[offline].restart();
    cloud.serve.ctl.efctl(&["upgrade", "status", "--wait=400s"]).success();
    assert_eq!(upgraded(), count);
    feeder.stop();
    cloud.until("all rows", || feeder.published() >= feeder.written());
    feeder.check();
    let audit = cloud.serve.ctl.efctl(&["audit"]).success().stdout;
    assert_eq!(audit.matches("upgrade_sites").count(), 4, "{audit}");
}

#[test]
fn release_that_hangs_is_rolled_back_without_the_link() {
    let mut cloud = Cloud::start();
    let site = cloud.site(&cloud.serve, "a", "gateway", "5s");
    cloud.until("the site", || cloud.sites().len() == 1);
    cloud.release("hanging", "ours", "if [ \"$1\" = serve ]; then touch hangs; exec sleep 1000; fi");
    cloud.serve.ctl.efctl(&["upgrade", "sites", "--to", "hanging"]).success();
    catch("the trial", || cloud.directory("a").join("hangs").exists());
    cloud.serve.kill();
    assert!(wait::until(PATIENCE, || site.ctl.jobs().is_some()), "{}", site.tail());
    cloud.serve.restart();
    let run = cloud.serve.ctl.efctl(&["upgrade", "status", "--wait=100s"]);
    assert!(run.stdout.contains("rolled back: after 5 s, it has not started"), "{}", run.stdout);
}

#[test]
fn confirmed_release_that_fails_at_startup_gives_way_to_the_previous_one() {
    let cloud = Cloud::start();
    let mut site = cloud.site(&cloud.serve, "a", "gateway", "10s");
    cloud.until("the site", || cloud.sites().len() == 1);
    cloud.release("good", "ours", "");
    cloud.release("fragile", "ours", "if [ -e broken ]; then echo 'a library is missing' >&2; exit 1; fi");
    for version in ["good", "fragile"] {
        cloud.serve.ctl.efctl(&["upgrade", "sites", "--to", version, "--wait=100s"]).success();
    }

    fs::write(cloud.directory("a").join("broken"), "").expect("ours");
    for _ in 0..3 {
        site.begin();
        cloud.until("the failure", || site.has_failed());
    }
    site.restart();
    assert!(cloud.serve.ctl.await_finding("no longer runs release `fragile`").contains("library"));
    assert_eq!(cloud.those(|site| site["release"]["version"] == "good"), ["a"]);
}

#[test]
fn trial_is_repeated_if_the_old_release_has_no_link_either() {
    let mut cloud = Cloud::start();
    let site = cloud.site(&cloud.serve, "a", "gateway", "8s");
    cloud.until("the site", || cloud.sites().len() == 1);
    cloud.release("good", "ours", "if [ \"$1\" = serve ]; then touch tried; sleep 1; fi");
    cloud.serve.ctl.efctl(&["upgrade", "sites", "--to", "good"]).success();
    catch("the trial", || cloud.directory("a").join("tried").exists());

    cloud.serve.kill();
    catch("the rollback", || site.tail().contains("has not reached its parent"));
    wait::nap(Duration::from_secs(15));
    cloud.serve.restart();
    cloud.serve.ctl.efctl(&["upgrade", "status", "--wait=100s"]).success();
}

#[test]
fn gateway_below_a_region_gets_releases_and_settings_and_sends_its_log() {
    let broker = MosquittoServer::start(MosquittoOptions::default());
    let cloud = Cloud::start();
    let region = cloud.site(&cloud.serve, "north", "regional", "30s");
    let mut gateway = cloud.site(&region, "north/a", "gateway", "30s");
    cloud.until("both sites", || cloud.sites().len() == 2);
    let job = cloud.serve.ctl.submit("alarms", &echo(broker.port(), ", 'tier' = 'gateway'"), &[]);
    cloud.until("the job", || gateway.ctl.job_state("alarms").as_deref() == Some("RUNNING"));
    gateway.ctl.efctl(&["checkpoint", "alarms", "--wait"]).success();

    cloud.release("good", "ours", "");
    let mut upgrade = cloud.serve.ctl.efctl_started(&[
        "upgrade",
        "sites",
        "--to",
        "good",
        "--selector",
        "site=north/*",
        "--wait=200s",
    ]);
    eprintln!("the longest delay of an alarm during the upgrade: {:.1?}", longest_delay(&broker, || !upgrade.ended()));
    upgrade.wait().expect("it has ended").success();
    assert_eq!(cloud.those(|site| site["release"]["version"] == "good"), ["north/a"]);

    gateway.kill();
    cloud.serve.ctl.efctl(&["label", "site", "north/a", "line=3", "hall=2"]).success();
    cloud.serve.ctl.efctl(&["label", "site", "north/a", "hall-"]).success();
    cloud.serve.ctl.efctl(&["set", "site", "north/a", "--log-level", "info", "--disk", "1 kb"]).success();
    gateway.restart();
    cloud
        .until("the label", || cloud.those(|site| site["labels"] == serde_json::json!({ "line": "3" })) == ["north/a"]);
    cloud.until("the refusal", || cloud.logs("north/a").contains("the disk budget from the parent is not used"));
    cloud.serve.ctl.efctl(&["cancel", &job, "--force"]).success();
    cloud.until("a line of the level info", || cloud.logs("north/a").contains("INFO   cancelling the job"));
    let page = ef_tests::web::page(&cloud.serve.http(), "/api/v1/sites/north%2F*/logs").expect("a page").body;
    assert!(page.contains("cancelling the job"), "{page}");

    let restricted = numbered::sql(".", ", 'tier' = 'gateway', 'residency.columns' = 'id'");
    let (tables, _) = restricted.split_once("INSERT").expect("a query");
    fs::write(cloud.directory("north/a").join("in/0.csv"), "").expect("ours");
    cloud.serve.ctl.submit("restricted", &format!("{tables} INSERT INTO counted SELECT 1, 1 FROM numbers;"), &[]);
    cloud.until("the job", || gateway.ctl.job_state("restricted").is_some());
    fs::write(cloud.directory("north/a").join("in/1.csv"), "secret plate\n").expect("ours");
    let has_failed = || gateway.ctl.job("restricted").is_some_and(|job| job["restarts"].as_u64() > Some(1));
    cloud.until("a withheld line", || has_failed() && cloud.logs("north/a").contains("is withheld"));
    assert!(gateway.tail().contains("secret plate") && !cloud.logs("*").contains("secret plate"), "{}", gateway.tail());
}
