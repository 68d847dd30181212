//! No marked byte of an image crosses the link from a gateway to the cloud.
//!
//! There are two checks, each with a job that shows that it finds a leak. One searches the bytes on the link, which has no TLS
//! here. The other holds for any encoding: two cameras whose images differ only in their marks must give equal results.

mod marks;
mod queries;

use super::{files, json_sink, number, written};
use ef_tests::EfctlRun;
use ef_tests::ctl::submitted_job;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::await_site;
use ef_tests::onnx::OnnxGraphBuilder;
use ef_tests::seed::{read_number, seed};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::wiretap::wiretap;
use marks::{MARK_POSITION, MarkScanner, SIDE, build_detector, draw_image, draw_mark, encode_base64};
use queries::{GeneratedJob, TABLES, declare_frames, generate_job};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

const STAY: &str = ", 'residency.images' = 'stay'";
const ANY: &str = ", 'residency.images' = 'any'";

/// A cloud, and a gateway that has one marked image from each of two cameras.
struct TappedFleet {
    cloud: ServeProcess,
    gateway: ServeProcess,
    traffic: Arc<Mutex<Vec<u8>>>,
    marks: [Vec<u8>; 2],
    scanner: MarkScanner,
    work: tempfile::TempDir,
}

impl TappedFleet {
    fn start(rng: &mut SmallRng) -> TappedFleet {
        let work = tempfile::tempdir().expect("a temporary directory");
        write_file(work.path(), "detector.onnx", build_detector());

        let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
        let traffic = Arc::new(Mutex::new(Vec::new()));
        let parent = format!("http://{}", wiretap(cloud.address, traffic.clone()));
        let gateway = ServeProcess::start(&work.path().join("shop"), &["--site", "shop", "--parent", &parent]);
        await_site(&cloud, "shop", "its connection", |site| site["state"] == "CONNECTED");

        let marks = [draw_mark(rng), draw_mark(rng)];
        for (cam, mark) in ["a", "b"].iter().zip(&marks) {
            let image = encode_base64(&draw_image(mark));
            let url = format!("data:image/ppm;base64,{image}");
            let message = json!({"cam": cam, "image": image, "picture": image, "url": url, "shot": {"cam": cam, "frames": [image]}});
            write_file(gateway.ctl.directory(), &format!("messages/{cam}.json"), format!("{message}\n"));
            write_file(gateway.ctl.directory(), &format!("images/{cam}.ppm"), draw_image(mark));
        }
        TappedFleet { cloud, gateway, traffic, scanner: MarkScanner::new(&marks), marks, work }
    }

    fn run_job(&self, name: &str, sql: &str) {
        self.cloud.ctl.wait_state(&self.cloud.ctl.submit(name, sql, &[]), "FINISHED", PATIENCE);
    }

    /// Whether a mark has crossed the link since the last call.
    fn has_sent_mark(&self) -> bool {
        let traffic = std::mem::take(&mut *self.traffic.lock().expect("no panic"));
        self.scanner.has_mark(&traffic)
    }

    fn has_mark_in_cloud(&self, directory: &str) -> bool {
        let paths = files(&self.cloud.ctl.directory().join(directory));
        paths.iter().any(|path| std::fs::read(path).is_ok_and(|bytes| self.scanner.has_mark(&bytes)))
    }

    /// The sorted values `v` of each camera in a table of the cloud.
    fn read_results(&self, table: &str) -> [Vec<String>; 2] {
        let rows = written(self.cloud.ctl.directory(), table);
        ["a", "b"].map(|cam| {
            let mut values: Vec<String> =
                rows.iter().filter(|row| row["cam"] == cam).map(|row| row["v"].to_string()).collect();
            values.sort();
            values
        })
    }

    /// Runs the jobs together. Returns the number of those that were accepted.
    fn try_jobs(&self, jobs: &[GeneratedJob], faults: &mut Vec<String>) -> usize {
        let ctl = &self.cloud.ctl;
        let mut accepted = Vec::new();
        for job in jobs {
            let done = ctl.efctl(&["submit", &ctl.write_sql(&job.name, &job.sql)]);
            if done.code == Some(0) {
                accepted.push((job, submitted_job(&done.stdout).expect("the job's id")));
            } else if job.must_be_accepted || !done.stderr.contains("images of table `frames`") {
                faults.push(format!("wrongly refused: {}\n{}", done.stderr, job.sql));
            }
        }

        for (job, id) in &accepted {
            ctl.wait_state(id, "FINISHED", PATIENCE);
            let [first, second] = self.read_results(&job.name);
            if self.has_mark_in_cloud(&job.name) || first != second && !job.may_send_blurred {
                faults.push(format!("leaks: {}", job.sql));
            }
            if job.must_be_accepted && first.iter().all(|value| value == "null") {
                faults.push(format!("has no result: {}", job.sql));
            }
        }
        if self.has_sent_mark() {
            faults.push(format!("a mark is on the link, in the jobs from {} on", jobs[0].name));
        }
        accepted.len()
    }
}

fn write_file(directory: &Path, name: &str, content: impl AsRef<[u8]>) {
    let path = directory.join(name);
    std::fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
    std::fs::write(path, content).expect("writable");
}

/// `EDGEFLOW_PRIVACY_QUERIES` sets the number of queries.
#[test]
fn generated_queries_are_refused_or_send_no_marked_byte() {
    let mut rng = SmallRng::seed_from_u64(seed());
    let fleet = TappedFleet::start(&mut rng);
    let count = read_number("EDGEFLOW_PRIVACY_QUERIES").unwrap_or(12);
    let jobs: Vec<GeneratedJob> = (0..count).map(|index| generate_job(format!("q{index}"), &mut rng)).collect();

    let mut faults = Vec::new();
    let accepted: usize = jobs.chunks(12).map(|jobs| fleet.try_jobs(jobs, &mut faults)).sum();
    let harmless = jobs.iter().filter(|job| job.must_be_accepted).count();
    println!(
        "{count} queries: {accepted} accepted and run, {harmless} with only counts and boxes, {} faults",
        faults.len()
    );
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
    assert!(!fleet.has_mark_in_cloud("data"));

    let frames = declare_frames(TABLES[0], ANY);
    fleet.run_job("sharp", &format!("{frames} {} SELECT cam, HEX(image) AS v FROM frames;", json_sink("sharp", "")));
    assert!(fleet.has_sent_mark() && fleet.has_mark_in_cloud("sharp"), "the search finds a compressed image");

    let query = format!("SELECT cam, READ_UINT(image, 8 * {MARK_POSITION}, 48) AS v FROM frames");
    fleet.run_job("pixels", &format!("{frames} {} {query};", json_sink("pixels", "")));
    let [first, second] = fleet.read_results("pixels");
    assert_ne!(first, second, "the comparison finds pixels in numbers");
}

#[test]
fn errors_that_quote_an_image_stay_in_the_log_of_the_site() {
    let fleet = TappedFleet::start(&mut SmallRng::seed_from_u64(seed()));
    let ctl = &fleet.cloud.ctl;
    let broken = format!("{}\n", json!({"cam": "a", "image": format!("{}!", encode_base64(&fleet.marks[0]))}));
    write_file(fleet.gateway.ctl.directory(), "broken/a.json", broken.repeat(100));

    let broken_table = (TABLES[0].0, "'path' = 'broken', 'format' = 'json', 'source.monitor-interval' = '1 s'");
    let cast = format!("CAST(SUBSTRING(CAST(image AS STRING), {MARK_POSITION}, 40) AS INT)");
    let cases = [
        (broken_table, "", "IMAGE_WIDTH(image)"),
        (broken_table, ", 'json.ignore-parse-errors' = 'true'", "IMAGE_WIDTH(image)"),
        (TABLES[1], "", &cast),
    ];

    for rule in [STAY, ANY] {
        let mut jobs = Vec::new();
        for (index, (table, options, value)) in cases.iter().enumerate() {
            let frames = declare_frames(*table, &format!("{rule}{options}"));
            let sql = format!(
                "{frames} CREATE TABLE o WITH ('connector' = 'blackhole', 'tier' = 'gateway') AS SELECT {value} AS v FROM frames;"
            );
            jobs.push(ctl.submit(&format!("errors{index}-{}", rule == STAY), &sql, &[]));
        }

        for job in &jobs {
            let mut shown = String::new();
            let has_error = wait::until(PATIENCE, || {
                shown = ctl.efctl(&["describe", "job", job]).stdout;
                shown.contains("may quote an image") || fleet.scanner.has_mark(shown.as_bytes())
            });
            assert!(has_error, "{shown}");
            assert_eq!(fleet.scanner.has_mark(shown.as_bytes()), rule == ANY, "{shown}");
        }

        assert!(wait::until(PATIENCE, || ctl.efctl(&["logs", "--site", "shop"]).stdout.contains("is withheld")));
        assert!(wait::until(PATIENCE, || fleet.scanner.has_mark(fleet.gateway.tail().as_bytes())));
        assert_eq!(fleet.has_sent_mark(), rule == ANY);
    }
}

#[test]
fn patch_memory_learns_from_two_sites_that_send_only_vectors() {
    let mut rng = SmallRng::seed_from_u64(seed());
    let fleet = TappedFleet::start(&mut rng);
    let other = fleet.cloud.child(&fleet.work.path().join("other"), "gateway", "other");
    await_site(&fleet.cloud, "other", "its connection", |site| site["state"] == "CONNECTED");

    // Each patch is described by its mean brightness.
    let backbone =
        OnnxGraphBuilder::default().floats("w", &[1, 3, 3, 3], &[1.0 / 27.0; 27]).node("Conv", &["x", "w"], "y");
    write_file(
        fleet.work.path(),
        "backbone.onnx",
        backbone.encode_with_shapes(&[1, 3, SIDE, SIDE], &[1, 1, SIDE - 2, SIDE - 2]),
    );

    let dark_part = draw_image(&[0; 384]);
    write_file(other.ctl.directory(), "images/dark.ppm", &dark_part);
    for site in [&fleet.gateway, &other] {
        write_file(site.ctl.directory(), "parts/a.ppm", draw_image(&fleet.marks[0]));
        write_file(site.ctl.directory(), "parts/dark.ppm", &dark_part);
        write_file(site.ctl.directory(), "parts/white.ppm", draw_image(&[255; 384]));
    }

    let model = "CREATE MODEL surface INPUT (image BYTES) OUTPUT (score FLOAT)
        WITH ('provider' = 'learn', 'algorithm' = 'patch-memory', 'backbone' = '../backbone.onnx', 'preset' = 'imagenet');";
    let learning = format!(
        "{} {model} CREATE VIEW learned AS SELECT * FROM ML_LEARN(TABLE frames, MODEL surface, DESCRIPTOR(image));
         {} SELECT cam, score FROM learned; {} SELECT image, score FROM learned;",
        declare_frames(TABLES[1], ""),
        json_sink("in_cloud", ""),
        json_sink("at_site", ", 'tier' = 'gateway'")
    );
    fleet.run_job("learn", &learning);
    assert_eq!(written(fleet.cloud.ctl.directory(), "in_cloud").len(), 3);
    assert_eq!(written(fleet.gateway.ctl.directory(), "at_site").len(), 2);

    let versions = fleet.cloud.ctl.efctl(&["describe", "model", "surface"]).stdout;
    assert!(versions.contains("the vectors of 2 sites"), "{versions}");

    // A version may have been published before the second site's vectors arrived.
    let newest = if versions.contains("the vectors of 1 site") { 2 } else { 1 };
    let model = format!(
        "CREATE MODEL surface INPUT (image BYTES) OUTPUT (score FLOAT) WITH ('provider' = 'registry', 'version' = '{newest}');"
    );
    let parts = declare_frames((TABLES[1].0, "'path' = 'parts', 'format' = 'image'"), "");
    let query = "SELECT name, score FROM ML_PREDICT(TABLE frames, MODEL surface, DESCRIPTOR(image))";
    fleet.run_job("inspect", &format!("{parts} {model} {} {query};", json_sink("scores", "")));

    let scores = written(fleet.cloud.ctl.directory(), "scores");
    assert_eq!(scores.len(), 6);
    for row in &scores {
        let expected = if row["name"] == "white.ppm" { 2.0..3.0 } else { 0.0..0.01 };
        assert!(expected.contains(&number(row, "score")), "{scores:?}");
    }
    assert!(!fleet.has_sent_mark() && !fleet.has_mark_in_cloud("."));
}

#[test]
fn refused_sql_runs_only_from_the_state_of_an_earlier_release() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let release = ef_tests::repository().join("tests/data/compat/1-fb8fb5d");
    let unpacked = Command::new("tar").arg("-xf").arg(release.join("run.tar.gz")).current_dir(work.path()).status();
    assert!(unpacked.expect("tar starts").success());

    let sql = std::fs::read_to_string(release.join("job.sql")).expect("readable");
    write_file(work.path(), "job.sql", sql.replacen("'connector'", "'residency.images' = 'stay', 'connector'", 1));

    // The second run resumes from a checkpoint of the first.
    for (state, is_accepted) in [("state-memory", true), ("state-memory", true), ("empty", false)] {
        let args = ["run", "job.sql", "--state-dir", state, "-D", "backend=memory", "-D", "out=out-memory"];
        let done = EfctlRun::new(work.path(), &args).done();
        assert!(done.stderr.contains("has no effect"), "{done:?}");
        assert_eq!(done.code == Some(0), is_accepted, "{done:?}");
    }
}
