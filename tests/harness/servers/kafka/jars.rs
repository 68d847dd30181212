//! Locates Kafka's jars: in `KAFKA_HOME`, or where Maven has downloaded them.

use crate::servers::maven;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

const POM: &str = include_str!("pom.xml");

/// The Java executable and class path that run a Kafka broker.
#[derive(Clone)]
pub struct KafkaInstallation {
    pub java: PathBuf,
    /// The class path of Kafka's jars, for `java -cp`.
    pub classpath: String,
}

/// Finds Java and Kafka's jars. The error names the missing prerequisite and how to get it.
pub fn installation() -> Result<KafkaInstallation, String> {
    static FOUND: OnceLock<Result<KafkaInstallation, String>> = OnceLock::new();
    FOUND.get_or_init(find).clone()
}

fn find() -> Result<KafkaInstallation, String> {
    let java = maven::java()?;
    let jars = match std::env::var_os("KAFKA_HOME") {
        Some(home) => of_home(Path::new(&home))?,
        None => maven::jars("kafka", POM).map_err(|e| format!("{e}, or set KAFKA_HOME to an unpacked Kafka 4"))?,
    };
    // Java expands `*` to all jars in the folder.
    Ok(KafkaInstallation { java, classpath: format!("{}/*", jars.display()) })
}

fn of_home(home: &Path) -> Result<PathBuf, String> {
    let jars = home.join("libs");
    let is_core = |name: &str| name.starts_with("kafka_2.") && name.ends_with(".jar");
    let mut names = std::fs::read_dir(&jars).into_iter().flatten().flatten().map(|entry| entry.file_name());
    match names.any(|name| is_core(&name.to_string_lossy())) {
        true => Ok(jars),
        false => Err(format!("KAFKA_HOME is {}, but there is no libs/kafka_2.*.jar in it", home.display())),
    }
}
