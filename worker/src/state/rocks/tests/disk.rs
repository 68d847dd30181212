//! Checks how the store takes disk space, and what it does when it cannot write.

use super::*;
use crate::error::ErrorCode;

#[test]
fn scratch_files_count_towards_the_directory_while_they_are_open() {
    let mut world = World::new();
    let mut store = world.open(0..GROUPS, &[]);
    let directory = store.directory.path().to_owned();
    let empty_bytes = ef_store::taken(&directory).expect("measures");

    let mut files = [(); 2].map(|()| store.create_scratch_file().expect("creates"));
    files.iter_mut().for_each(|file| file.write_all(&vec![1; 1 << 20]).expect("writes"));
    assert!(ef_store::taken(&directory).expect("measures") >= empty_bytes + (2 << 20));

    drop(files);
    assert!(ef_store::taken(&directory).expect("measures") < empty_bytes + (1 << 20));
}

#[test]
fn failed_spill_is_never_read_or_checkpointed() {
    // The spill's file cannot be created, or is lost when half of it is written.
    for failing_number in [0, 1_500] {
        let mut world = World::new();
        let mut store = world.open(0..GROUPS, &[]);
        store.put(&[0, 1], b"value").expect("writes");
        let (state, _) = checkpoint(&world, &mut store, 0, 1);

        let path = store.directory.path().join("writes.ingest");
        let spilled = (0..3_000u32).try_for_each(|number| {
            if number == failing_number {
                assert_eq!(std::fs::remove_file(&path).is_ok(), number > 0);
                std::fs::create_dir(&path).expect("creates");
            }
            store.put(&number.to_be_bytes(), &VALUE)
        });
        let error = spilled.and_then(|()| store.flush_writes()).expect_err("a directory is in the way");
        assert_eq!(error.code, ErrorCode::Unavailable);

        std::fs::remove_dir(&path).expect("removes");
        assert!(store.snapshot().is_err());
        assert!(store.get_many(&[&[0, 1]], &mut |_, _| Ok(())).is_err());
        assert_eq!(contents(&mut world.open(0..GROUPS, &[state])), Model::from([(vec![0, 1], b"value".to_vec())]));
    }
}
