//! Runs scenes: scripts in `coordinator/ui/tests` that operate the web UI in Chromium as a user does. A scene asks the
//! test to perform actions outside the browser, such as killing a process.

use crate::chromium::HeadlessChromium;
use crate::prerequisite::Prerequisite;
use crate::process::dies_with_us;
use crate::servers::executables;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// Runs the test scripts (scenes) that operate the web UI in headless Chromium.
pub struct UiSceneRunner {
    node: PathBuf,
    chromium: HeadlessChromium,
}

fn folder() -> PathBuf {
    crate::repository().join("coordinator/ui")
}

/// Bundles all UI test scripts (scenes) into one script, and returns the path of `node`.
fn bundle() -> Result<PathBuf, String> {
    let node = executables::find("node", "Node.js 26")?;
    let npm = executables::find("npm", "Node.js 26")?;
    if !folder().join("node_modules").is_dir() {
        return Err("the packages of coordinator/ui are not installed: `sh deploy/setup.sh test` installs them".into());
    }
    let done =
        Command::new(npm).args(["run", "--silent", "scenes"]).current_dir(folder()).output().expect("npm starts");
    assert!(done.status.success(), "the scenes do not compile: {}", String::from_utf8_lossy(&done.stderr));
    Ok(node)
}

impl UiSceneRunner {
    /// Finds Chromium and Node.js.
    #[track_caller]
    pub fn find() -> UiSceneRunner {
        static BUNDLED: OnceLock<Result<PathBuf, String>> = OnceLock::new();
        let chromium = HeadlessChromium::find();
        UiSceneRunner { node: BUNDLED.get_or_init(bundle).clone().required(), chromium }
    }

    /// Runs a UI test script (scene) to its end and returns the notes that it recorded. `given` must contain `url`.
    /// `act` performs the actions that the scene requests.
    #[track_caller]
    pub fn play(&self, scene: &str, given: Value, mut act: impl FnMut(&str)) -> Vec<String> {
        let home = tempfile::tempdir().expect("a temporary directory");
        let errors = home.path().join("errors");
        let mut command = Command::new(&self.node);
        command
            .args(["--enable-source-maps", "node_modules/.cache/scenes.js"])
            .current_dir(folder())
            .env("HOME", home.path());
        command.arg(json!({ "scene": scene, "chromium": self.chromium.launch(), "given": given }).to_string());
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(&errors).expect("it is ours"));
        dies_with_us(&mut command);
        let mut script = command.spawn().expect("node starts");
        // The Node.js script exits when its standard input is closed, which also happens if this test panics.
        let (mut answers, mut notes) = (script.stdin.take().expect("piped"), Vec::new());
        for line in BufReader::new(script.stdout.take().expect("piped")).lines().map_while(Result::ok) {
            match line.strip_prefix("ask ") {
                Some(what) => {
                    act(what);
                    writeln!(answers, "done").expect("the script waits for it");
                }
                None => {
                    println!("{line}");
                    notes.push(line);
                }
            }
        }
        let status = script.wait().expect("it is our child");
        assert!(status.success(), "scene {scene}: {}", std::fs::read_to_string(&errors).unwrap_or_default());
        notes
    }
}
