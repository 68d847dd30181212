//! The stored job of 6cf3ae30 runs to the end of its large Parquet file.

use crate::full::releases::stored_data::assert_whole;
use crate::full::releases::stored_data::fourth_release::{prepare_run, read_published};

#[test]
fn partly_read_parquet_file_is_read_to_its_end() {
    for backend in ["memory", "rocksdb"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let (run, output, expected) = prepare_run(work.path(), backend);

        run.done_slowly().success();
        assert_whole(backend, &read_published(&output), &expected);
    }
}
