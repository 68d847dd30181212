//! Runs the `.slt` files of this folder.

use ef_tests::sqllogictest::{assert_folder_passes, run_script};

#[test]
fn files_give_their_expected_rows() {
    assert_folder_passes("tests/quick/sql");
}

#[test]
fn wrong_expectations_fail() {
    let select = "SELECT * FROM (VALUES (1, 'x')) AS t (b, a)";
    let saved_on_windows = format!("\u{feff}# A comment.\r\nquery IT\r\n{select}\r\n---- \r\n1 x");
    assert_eq!(run_script(&saved_on_windows), Vec::<String>::new());

    for (script, cause) in [
        (format!("query IT\n{select}\n----\n2 x"), "found:\n1 x"),
        (format!("query IT\n{select}"), "found:\n1 x"),
        (format!("query TT\n{select}\n----\n1 x"), "not of type T"),
        (format!("query I\n{select}\n----\n1"), "do not match the columns"),
        (format!("query error x\n{select}"), "expected an error"),
        ("query error division\nSELECT * FROM missing".into(), "another error"),
        ("system ok\nexit 3".into(), "exit status: 3"),
        ("halt".into(), "found `halt`"),
    ] {
        let failures = run_script(&script);
        assert!(failures.len() == 1 && failures[0].contains(cause), "{script}: {failures:?}");
    }
}
