//! Folders of videos, and videos that begin between key frames.

use super::*;

const FRAMES: &str = "SELECT name, CAST(ts AS STRING) AS ts, MD5(TO_BASE64(image)) AS content FROM frames;";

fn declare_frames(url: &str, options: &str) -> String {
    format!(
        "CREATE TABLE frames (image BYTES, name STRING METADATA FROM 'file.name', ts TIMESTAMP(3) METADATA FROM 'time')
         WITH ('connector' = 'camera', 'url' = '{url}', 'width' = '32', 'fps' = '1' {options});"
    )
}

#[test]
fn video_that_begins_between_key_frames_has_no_grey_frames() {
    let work = workspace();
    for codec in ["libx265 -x265-params log-level=none:scenecut=0:bframes=0", "mpeg4"] {
        let encoding = format!("-y -s 96x64 -pix_fmt yuv420p -g 20 -c:v {codec}");
        pattern(&work.path().join("whole.mkv"), 4, &encoding);
        pattern(&work.path().join("joined.mkv"), 4, &format!(r"{encoding} -bsf:v noise=drop=lt(n\,5)"));

        let [whole, joined] = ["whole.mkv", "joined.mkv"].map(|url| {
            select(work.path(), &(declare_frames(url, "") + "SELECT MD5(HEX(image)) AS content FROM frames;"))
        });
        assert_eq!(joined, whole[2..], "{codec}");
    }
}

#[test]
fn folder_plays_its_videos_in_order_and_resumes_in_a_later_one() {
    let work = workspace();
    let folder = work.path().join("clips");
    std::fs::create_dir(&folder).expect("writable");
    for name in ["clip1.mp4", "clip2.TS", "clip10.avi"] {
        pattern(&folder.join(name), 3, "-frames:v 25 -s 64x48 -c:v libx264 -pix_fmt yuv420p");
    }
    for name in ["clip3.mp4", "index.txt"] {
        std::fs::write(folder.join(name), "no video").expect("writable");
    }

    let uncut = prepare_with_summary(work.path(), &(declare_frames("clips/*", "") + FRAMES)).done().success();
    let expected = objects(&uncut.stdout);
    let starts: Vec<String> = expected
        .chunk_by(|a, b| a["name"] == b["name"])
        .map(|rows| format!("{} {}", rows[0]["name"], rows[0]["ts"]).replace('"', ""))
        .collect();
    assert_eq!(
        starts,
        ["clip1.mp4 1970-01-01 00:00:00.000", "clip2.TS 1970-01-01 00:00:02.500", "clip10.avi 1970-01-01 00:00:05.000"]
    );
    for part in ["bad rows: 1.", "\"clip3.mp4\" cannot be read", "index.txt"] {
        assert!(uncut.stderr.contains(part), "{uncut:?}");
    }

    let [slow, fast] = [2, 1000].map(|speed| {
        let table = declare_frames("clips", &format!(", 'file.speed' = '{speed}'"));
        format!("SET 'execution.checkpointing.interval' = '100 ms'; {table} {} {FRAMES}", json_sink("out", ""))
    });
    let mut job = EfctlRun::sql(work.path(), &slow).args(&["--state-dir", "state"]).start().expect("it starts");
    job.until(|| written(work.path(), "out").len() >= 4).expect("a frame of the second file is committed");
    drop(job);

    std::fs::remove_file(folder.join("clip1.mp4")).expect("it exists");
    EfctlRun::sql(work.path(), &fast).args(&["--state-dir", "state", "-p", "2"]).done().success();
    let mut resumed = written(work.path(), "out");
    resumed.sort_by_key(|row| row["ts"].to_string());
    assert_eq!(resumed, expected);
}
