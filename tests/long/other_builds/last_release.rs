//! A cloud and a site are upgraded from the last release to this build, and back.

use crate::full::releases::upkeep::replace_binaries;
use ef_tests::process::binary;
use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
#[ignore = "builds the last release: `make upgrade-test`"]
fn upgrade_from_the_last_release_and_back() {
    let released = PathBuf::from(std::env::var_os("EDGEFLOW_RELEASED").expect("`make upgrade-test` names the release"));
    let version = |efctl: &Path| Command::new(efctl).arg("version").output().expect("efctl starts").stdout;
    assert_ne!(version(&released), version(&binary("efctl")), "EDGEFLOW_RELEASED must be another release");
    replace_binaries(released);
}
