//! The tutorial runs from top to bottom as one shell session, in a network namespace of its own, and prints what the page shows.

use super::pages::pages;
use super::{clone, command, failure};
use ef_tests::prerequisite::require_root;

/// Shell code that waits between the tutorial's steps, where a reader would pause. A wait that exceeds two minutes ends
/// the script.
const PRELUDE: &str = r#"
ip link set lo up
trap 'status=$?; kill $(jobs -p) 2>/dev/null; wait; exit $status' EXIT
await() { for _ in $(seq 1200); do eval "$1" && return; sleep 0.1; done; echo "never true: $1" >&2; tail -n 5 ./*.log >&2; exit 1; }
subscriptions() { cat broker-*.log | grep -c 'Sending SUBACK'; }
"#;

/// Pauses in the tutorial: a text that identifies a code block, and the conditions to wait for after running that block.
const PAUSES: &[(&str, &str)] = &[
    ("cloud=$!", "efctl get workers 2>/dev/null | grep -q READY"),
    ("mosquitto_sub", "[ $(subscriptions) -ge 2 ]"),
    ("--site plant-b", "[ $(efctl get sites | grep -c CONNECTED) = 2 ] && before=$(subscriptions)"),
    ("efctl submit fleet.sql", "[ $(subscriptions) -ge $((before + 2)) ]"),
];

#[test]
fn tutorial_prints_what_it_shows() {
    require_root();
    let page = pages().into_iter().find(|page| page.name == "docs/start/tutorial.md").expect("the tutorial exists");
    let blocks: Vec<String> = page.examples().iter().map(|block| block.text.trim_end().into()).collect();
    let (mut script, mut outputs) = (PRELUDE.to_string(), 0);
    for (index, block) in blocks.iter().enumerate().filter(|(_, block)| !block.starts_with('{')) {
        if let Some(shown) = blocks.get(index + 1).filter(|next| next.starts_with('{')) {
            script += &format!("shown='{shown}'\nawait '[ \"$({block} 2>/dev/null)\" = \"$shown\" ]'\n");
            outputs += 1;
            continue;
        }
        script += &format!("{block}\n");
        for (_, condition) in PAUSES.iter().filter(|(text, _)| block.contains(text)) {
            script += &format!("await '{condition}'\n");
        }
    }
    assert_eq!(outputs, 4, "each step shows its result");
    let work = clone();
    let output = command("unshare", work.path()).args(["--net", "bash", "-c", &script]).output().expect("bash starts");
    assert_eq!(failure(&output), None);
}
