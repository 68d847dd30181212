//! Cargo features: the tests compile no dependency of `make demo` a second time, and no shipped binary can plant bugs.

use super::root;
use std::collections::BTreeSet;
use std::process::Command;

const SMALL: &[&str] = &["--package", "ef-client", "--no-default-features", "--features", "small", "--edges", "no-dev"];
const FULL: &[&str] = &["--workspace", "--exclude", "ef-benches", "--exclude", "ef-tests", "--exclude", "ef-tiers"];
const QUICK_TIER: &[&str] = &["--workspace", "--exclude", "ef-benches", "--no-default-features"];

/// Lists the crates that Cargo builds for this package selection, each with its enabled features.
fn crates(selection: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--locked", "--prefix", "none", "--format", "{p} [{f}]"]);
    let output = tree.args(selection).current_dir(root()).output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.trim_end_matches(" (*)").into()).collect()
}

#[test]
fn small_and_full_build_share_the_features_of_their_dependencies() {
    // A build script's copy of a crate can hide that the binary's copy differs.
    for edges in [&[][..], &["--edges", "no-build,no-proc-macro"]] {
        let small = crates(&[SMALL, edges].concat());
        let full = crates(&[FULL, edges].concat());

        let is_shared = |line: &&String| !line.starts_with("ef-") || line.starts_with("ef-proto ");
        let different: Vec<&String> = small.difference(&full).filter(is_shared).collect();
        assert!(
            small.len() > 200 && different.is_empty(),
            "add the full build's features to proto/features: {different:#?}"
        );
    }
}

#[test]
fn failpoints_are_off_unless_asked_for() {
    for selection in [SMALL, FULL, &["--workspace"]] {
        assert_eq!(crates(selection).iter().find(|line| line.contains("failpoints")), None, "{selection:?}");
    }
}

#[test]
fn quick_tier_reuses_every_crate_of_the_demo() {
    let tested = crates(QUICK_TIER);
    let compiled_again: Vec<String> = crates(SMALL).difference(&tested).cloned().collect();
    assert!(compiled_again.is_empty(), "`make test` changes the features of {compiled_again:#?}");
}
