//! The manual's tables of delivery guarantees are generated from the connectors' declarations.

use ef_worker::connector::{self, TableUse};

fn render_table(header: &str, table_use: TableUse) -> String {
    let mut rows: Vec<(String, String)> = Vec::new();
    for info in connector::all() {
        for guarantee in info.guarantees.iter().filter(|guarantee| guarantee.table_use == table_use) {
            let cells = format!("{} | {} | {}", guarantee.level.name(), guarantee.condition, guarantee.remedy);
            match rows.iter_mut().find(|(_, other)| *other == cells) {
                Some((names, _)) => *names += &format!(", `{}`", info.name),
                None => rows.push((format!("`{}`", info.name), cells)),
            }
        }
    }

    let body: String =
        rows.iter().map(|(names, cells)| format!("\n| {names} | {cells} |").replace("  ", " ")).collect();
    format!("{header} conditions | for a stronger guarantee |\n|---|---|---|---|{body}")
}

#[test]
fn manual_lists_the_declared_guarantees() {
    let path = ef_tests::repository().join("docs/start/guarantees.md");
    let page = std::fs::read_to_string(&path).expect("the page exists");

    let mut expected = page.clone();
    for (header, table_use) in [("| source | guarantee |", TableUse::Read), ("| sink | guarantee |", TableUse::Written)]
    {
        let table = page.split("\n\n").find(|block| block.starts_with(header)).expect("the page has the table");
        expected = expected.replace(table, &render_table(header, table_use));
    }

    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        return std::fs::write(&path, expected).expect("the page is writable");
    }
    assert!(page == expected, "{} is out of date; UPDATE_GOLDEN=1 rewrites its tables", path.display());
}
