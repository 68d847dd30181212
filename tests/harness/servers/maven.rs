//! Finds Java, and downloads servers' jars from Maven Central into the build directory. A folder of jars is created
//! atomically, so two processes may request it at once; its name contains the digest of the POM.

use super::executables;
use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub fn java() -> Result<PathBuf, String> {
    match std::env::var_os("JAVA_HOME") {
        Some(home) => Ok(PathBuf::from(home).join("bin/java")),
        None => executables::find("java", "Java 25"),
    }
}

/// A `java` command tuned for fast startup and low memory use.
pub fn small(java: &Path, heap_mb: u32) -> Command {
    let mut command = Command::new(java);
    command.args(["-Xms64m", &format!("-Xmx{heap_mb}m"), "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
    // Skip class verification, which slows down a server's start.
    command.args(["-XX:-UsePerfData", "-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote"]);
    // The servers load native libraries and use `sun.misc.Unsafe`; Java warns of both on standard error.
    command.args(["--enable-native-access=ALL-UNNAMED", "--sun-misc-unsafe-memory-access=allow"]);
    command
}

/// The folder with the jars that `pom` lists. The error names the missing prerequisite and how to get it.
pub fn jars(name: &str, pom: &str) -> Result<PathBuf, String> {
    let profile = crate::process::find_profile_directory();
    let target = profile.as_deref().and_then(Path::parent).ok_or("it is not in a target directory of Cargo's")?;
    let jars = target.join(format!("test-servers/{name}-{:08x}", crc32fast::hash(pom.as_bytes())));
    if jars.is_dir() {
        return Ok(jars);
    }
    let maven = executables::find("mvn", "maven")?;
    fetch(&maven, pom, &jars)
        .map_err(|e| format!("Maven could not fetch {name}: {e:#}; try again with access to Maven Central"))?;
    Ok(jars)
}

fn fetch(maven: &Path, pom: &str, jars: &Path) -> Result<()> {
    let parent = jars.parent().expect("it is below the target directory");
    std::fs::create_dir_all(parent)?;
    // Download into a temporary folder on the target's file system, so that renaming it into place is atomic.
    let folder = tempfile::Builder::new().prefix(".fetching-").tempdir_in(parent)?;
    std::fs::write(folder.path().join("pom.xml"), pom)?;
    let lib = folder.path().join("lib");
    let mut command = Command::new(maven);
    command.args(["-q", "-B", "-Dstyle.color=never", "dependency:copy-dependencies", "-DincludeScope=runtime"]);
    command.arg(format!("-DoutputDirectory={}", lib.display())).current_dir(folder.path()).stdin(Stdio::null());
    crate::process::dies_with_us(&mut command);
    let done = command.output().context("mvn does not start")?;
    if !done.status.success() {
        // Maven prints errors on standard output, the cause first.
        let said = String::from_utf8_lossy(&done.stdout);
        let line = said.lines().find(|line| line.contains("[ERROR]")).unwrap_or("it does not say why");
        anyhow::bail!("{line}");
    }
    match std::fs::rename(&lib, jars) {
        // Another test process has already downloaded the jars into this folder.
        Err(_) if jars.is_dir() => Ok(()),
        result => result.with_context(|| format!("cannot rename to {}", jars.display())),
    }
}
