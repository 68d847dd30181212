//! Runs the `.slt` files of this folder on the full build.

#[test]
fn files_give_their_expected_rows() {
    ef_tests::sqllogictest::assert_folder_passes("tests/full/sql");
}
