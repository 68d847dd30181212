//! The model registry's versions, change log and model files.

use super::{DiskImage, create_random, damage_random_file, list_files};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::ModelVersion;
use ef_registry::ModelRegistry;
use std::path::Path;

fn open(directory: &Path) -> ModelRegistry {
    ModelRegistry::open(&directory.to_string_lossy(), &Default::default()).expect("a directory")
}

/// All that the registry returns about its model.
async fn read_all(directory: &Path) -> Result<String, Error> {
    let registry = open(directory);
    let mut text = format!("{:?} {:?}", registry.find("m", "champion").await?, registry.history("m", 10).await?);
    for number in 1..=3 {
        let version = registry.version("m", number).await?;
        text += &format!("{version:?} {:?}", registry.file(&version.sha256).await?);
    }
    Ok(text)
}

pub fn check_random_damage(rounds: usize) {
    let random = &mut create_random();
    let work = tempfile::tempdir().expect("a temporary directory");
    let directory = &work.path().join("registry");
    std::fs::create_dir(directory).expect("it is writable");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");

    for content in ["first weights", "second weights", "third weights"] {
        let sha256 = ef_registry::sha256(content.as_bytes());
        let version =
            ModelVersion { model: "m".into(), sha256, bytes: content.len() as u64, ..ModelVersion::default() };
        runtime.block_on(open(directory).register(version, content.into(), false)).expect("it is stored");
    }
    let expected = runtime.block_on(read_all(directory)).expect("it is intact");
    let image = DiskImage::take(directory);

    for _ in 0..rounds {
        image.restore();
        damage_random_file(&list_files(directory), "json", random);
        match runtime.block_on(read_all(directory)) {
            Ok(text) => assert_eq!(text, expected),
            Err(error) => assert!(error.code == ErrorCode::Corrupt && error.message.contains("is damaged"), "{error}"),
        }
    }
}

#[test]
fn damaged_registry_never_gives_another_version_or_model() {
    check_random_damage(100);
}
