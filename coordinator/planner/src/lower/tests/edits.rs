//! Tests replacing a divided job's SQL while a site still holds rows. Either the rows find their reader again, or the
//! new revision is rejected because some old state has no operator in it. A query never reads the rows of another.

use super::cut::{GATEWAY, KEYED, PLACES, TIERS, halves, part_of, sums, table, written};
use super::*;
use crate::replace::bridges;
use ef_proto::connector::{SinkConnector, SourceConnector, crossing, sent_as};
use ef_proto::ids::OperatorId;
use ef_proto::plan::{Plan, PlanOperator};

/// The receiving end of a stream of rows from a child site.
#[derive(Debug)]
struct Arrival {
    /// The origin of the rows, and the tables that they reach.
    ends: (String, BTreeSet<String>),
    /// The operator at the site that produces the rows.
    producer: OperatorId,
    columns: Vec<String>,
}

fn arrivals(sql: &str) -> BTreeMap<OperatorId, Arrival> {
    let [below, above] = halves(sql);
    let found = above.operators.iter().filter_map(|op| match &op.kind {
        OperatorKind::Source(source) if matches!(source.connector, SourceConnector::Bridge(_)) => {
            let producer = below.edges.iter().find(|edge| edge.to == op.id).expect("its lower end").from;
            let columns = source.physical.fields.iter().map(|field| crossing(&field.name).0.to_string()).collect();
            Some((op.id, Arrival { ends: (source.table.clone(), tables(&above, op)), producer, columns }))
        }
        _ => None,
    });
    found.collect()
}

fn tables(plan: &Plan, from: &PlanOperator) -> BTreeSet<String> {
    let mut reached = BTreeSet::from([from.id]);
    for edge in plan.operators.iter().flat_map(|op| plan.edges.iter().filter(|edge| edge.from == op.id)) {
        if reached.contains(&edge.from) {
            reached.insert(edge.to);
        }
    }
    let sinks = plan.operators.iter().filter(|op| reached.contains(&op.id) && op.name.starts_with("Sink"));
    sinks.map(|op| op.name.clone()).collect()
}

/// Whether every row that a site has buffered under the old SQL has an operator that reads it under the new SQL.
#[track_caller]
fn keeps_rows(old: &str, new: &str) -> bool {
    let (was, is) = (arrivals(old), arrivals(new));
    let is_alone = |all: &BTreeMap<OperatorId, Arrival>, one: &Arrival| {
        all.values().filter(|other| other.ends == one.ends).count() == 1
    };
    for (id, was_one) in &was {
        let Some(is_one) = is.get(id) else { continue };
        assert_eq!(was_one.ends, is_one.ends, "rows of another query\n{old}\n{new}");
        let is_same = was_one.producer == is_one.producer || is_alone(&was, was_one) && is_alone(&is, is_one);
        assert!(is_same, "rows of a query beside it\n{old}\n{new}");
    }
    was.keys().all(|id| is.contains_key(id))
}

fn tables_at_sites() -> String {
    let looked_up = written("d", GATEWAY).replace("'print'", "'redis', 'url' = 'redis://localhost', 'format' = 'json'");
    let model = "CREATE MODEL m INPUT (x DOUBLE) OUTPUT (score FLOAT) WITH ('provider' = 'onnx', 'path' = 'm.onnx');\n";
    [table("g", GATEWAY), table("h", GATEWAY), table("s", KEYED), looked_up, model.into()].concat()
        + &written("o", "")
        + &written("p", "")
}

#[test]
fn rows_that_wait_have_a_reader_after_an_edit_or_it_is_refused() {
    let one = "INSERT INTO o SELECT k, v FROM g WHERE v > 1;";
    let two = "INSERT INTO o SELECT k, v FROM g WHERE v > 1; INSERT INTO o SELECT k, v FROM g WHERE v < 0;";
    let joined = "INSERT INTO o SELECT g.k, d.v FROM g JOIN d FOR SYSTEM_TIME AS OF g.p AS d ON g.k = d.k";
    let scored =
        "INSERT INTO o SELECT k, CAST(score AS DOUBLE) FROM TABLE(ML_PREDICT(TABLE g, MODEL m, DESCRIPTOR(v)))";
    let hopping =
        "INSERT INTO o SELECT k, v FROM TABLE(HOP(TABLE g, DESCRIPTOR(ts), INTERVAL '1' MINUTE, INTERVAL '2' MINUTE))";
    let at_site = format!("INSERT INTO o {}", sums("s"));
    let above = format!("INSERT INTO o {}", sums("g"));
    let shared = "INSERT INTO o SELECT k, v FROM g WHERE v > 1; INSERT INTO p SELECT k, v FROM g WHERE v > 1;";
    let cases = [
        // Edits of the SQL that change filters, projections or names.
        (one, "INSERT INTO o SELECT k, v FROM g WHERE v > 2 AND spare <> 'x';".to_string(), true),
        (one, "INSERT INTO o SELECT k, v FROM g;".into(), true),
        (one, "INSERT INTO o SELECT UPPER(spare), v * 2 FROM g WHERE v > 1;".into(), true),
        (one, "INSERT INTO o SELECT a, b FROM (SELECT k AS a, v AS b FROM g AS x) WHERE b > 1;".into(), true),
        (one, format!("{joined} WHERE g.v > 3;"), true),
        (joined, format!("{joined} WHERE g.v > 3 AND d.v > 0;"), true),
        (scored, format!("{scored} WHERE v > 3;"), true),
        (hopping, format!("{hopping} WHERE v > 3 AND window_start > TIMESTAMP '2020-01-01 00:00:00';"), true),
        // If the filter before a window changes, the rows buffered at the site still have a reader. Only the window's
        // own state cannot be restored.
        (&above, above.replace("v > 1", "v > 2"), true),
        (&at_site, at_site.replace("v > 1", "v > 2"), false),
        (&at_site, format!("INSERT INTO o SELECT * FROM ({}) AS x (a, b) WHERE b > 7", sums("s")), true),
        // Edits of the SQL that add or remove other INSERT statements.
        (one, format!("{one} INSERT INTO p SELECT k, v FROM g WHERE v > 5;"), true),
        (one, format!("INSERT INTO p SELECT k, v FROM g WHERE v > 5; {one}"), true),
        (one, format!("INSERT INTO o SELECT k, v FROM h; {one}"), true),
        (one, shared.into(), false),
        (shared, shared.replacen("v > 1", "v > 2", 1), false),
        (shared, shared.replace("v > 1", "v > 2"), true),
        (
            shared,
            "INSERT INTO p SELECT k, v FROM g WHERE v > 1; INSERT INTO o SELECT k, v FROM g WHERE v > 1;".into(),
            true,
        ),
        (one, one.replace("FROM g", "FROM h"), false),
        (one, one.replace("INTO o", "INTO p"), false),
        // Edits of the SQL that involve several queries with the same source and sink tables.
        (one, two.into(), false),
        (two, one.into(), false),
        (two, two.replace("v < 0", "v < 1"), false),
        (
            two,
            "INSERT INTO o SELECT k, v FROM g WHERE v < 0; INSERT INTO o SELECT k, v FROM g WHERE v > 1;".into(),
            true,
        ),
        (two, format!("{two} INSERT INTO p SELECT k, v FROM h;"), true),
    ];
    for (old, new, kept) in cases {
        let [old, new] =
            [old, new.as_str()].map(|text| format!("{}{};", tables_at_sites(), text.trim_end_matches(';')));
        assert_eq!(keeps_rows(&old, &new), kept, "{old}\n{new}");
    }
}

#[test]
fn columns_are_named_by_what_they_mean() {
    let columns = |query: &str| {
        let arrivals = arrivals(&format!("{}INSERT INTO o {query};", tables_at_sites()));
        let [arrival] = &arrivals.into_values().collect::<Vec<_>>()[..] else { panic!("one bridge: {query}") };
        arrival.columns.clone()
    };
    assert_eq!(columns("SELECT k, v FROM g WHERE v > 1"), ["k", "v"]);
    assert_eq!(columns("SELECT spare AS k, v AS spare FROM g WHERE v > 1"), ["spare", "v"]);
    let doubled = columns("SELECT k, v * 2 FROM g");
    assert_eq!(doubled[0], "k");
    assert_eq!(columns("SELECT UPPER(spare), v * 2 AS more FROM g WHERE v > 7")[1], doubled[1]);
    assert_ne!(columns("SELECT k, v * 3 FROM g")[1], doubled[1]);
    let joined = "SELECT $, d.v FROM g JOIN d FOR SYSTEM_TIME AS OF g.p AS d ON g.k = d.k WHERE g.v > 1";
    let [one, other] = ["g.k", "UPPER(g.spare) || d.k"].map(|column| columns(&joined.replace('$', column)));
    assert!(one[0] == "k" && one[1] == other[1] && !other.contains(&"v".into()), "{one:?} {other:?}");
    // When a site sends window results to its parent, the columns are named by their position in the window's output.
    assert_eq!(columns(&sums("s")), ["c0", "c1"]);
    // When a site sends a UNION of two tables to its parent, each column's name is derived from how both branches compute it.
    let both = "SELECT UPPER(x), v FROM (SELECT k AS x, v FROM g UNION ALL SELECT $, v FROM h)";
    let [same, other] = ["k", "spare"].map(|column| columns(&both.replace('$', column)));
    assert!(same[0] != other[0] && same[1] == "v" && other[1] == "v", "{same:?} {other:?}");
}

/// For each column that a site sends under the new SQL, the column that supplies its value in rows buffered under the
/// old SQL, if any.
fn stands_for(old: &str, new: &str) -> Vec<(String, Option<String>)> {
    let bridges = |query: &str| {
        let sql = format!("{}{query};", tables_at_sites());
        part_of(&sql, &TIERS, PLACES[4]).unwrap_or_else(|error| panic!("{error}\n{sql}")).bridges
    };
    let (old, new) = (bridges(old), bridges(new));
    let columns = new.iter().flat_map(|(id, new)| new.columns.fields.iter().map(move |column| (id, column)));
    let found = columns.map(|(id, column)| {
        let sent = old.get(id).unwrap_or_else(|| panic!("rows without a reader: {old:?}"));
        let shown = |name: &str| {
            let (made_of, becomes) = crossing(name);
            if becomes.is_empty() { made_of.to_string() } else { becomes.join(", ") }
        };
        (shown(&column.name), sent_as(column, &sent.columns).map(|at| shown(&sent.columns.fields[at].name)))
    });
    found.collect()
}

#[test]
fn bridge_continues_when_another_table_gets_its_rows() {
    let bridges = |query: &str| {
        let sql = format!("{}{query}", tables_at_sites());
        part_of(&sql, &TIERS, PLACES[4]).unwrap_or_else(|error| panic!("{error}\n{sql}")).bridges
    };
    let insert = |table: &str, filter: &str| format!("INSERT INTO {table} SELECT k, v FROM g WHERE {filter};");
    let (one, other) = (insert("o", "v > 1"), insert("p", "v > 1"));
    let both = format!("{one}{other}");
    let cases = [
        (one.clone(), both.clone(), 1),
        (both.clone(), one.clone(), 1),
        (one.clone(), both.replace("v > 1", "v > 2"), 1),
        (one.clone(), one.replace("v > 1", "v > 2"), 0),
        // Cases in which each sink table has its own stream from the site, under either the new or the old SQL.
        (both.clone(), format!("{one}{}", insert("p", "v > 2")), 0),
        (format!("{one}{}", insert("p", "v > 2")), both.clone(), 0),
        (one.clone(), format!("{both}{}", insert("o", "v < 0")), 0),
        (one.clone(), other, 0),
    ];
    for (old, new, continued) in cases {
        let [was, is] = [bridges(&old), bridges(&new)];
        let found = bridges::map_new_bridge_ids_to_old(&was, &is);
        assert_eq!(found.len(), continued, "{old}\n{new}");
        assert!(found.iter().all(|(new, old)| is.contains_key(new) && was.contains_key(old)), "{found:?}");
    }
}

#[test]
fn buffered_rows_keep_column_values_of_old_revision() {
    let same = |columns: &[&str]| -> Vec<(String, Option<String>)> {
        columns.iter().map(|column| (column.to_string(), Some(column.to_string()))).collect()
    };
    let one = "INSERT INTO o SELECT k, v * 2 FROM g WHERE v > 1";
    for new in [
        "INSERT INTO o SELECT k, v * 3 AS more FROM g WHERE v > 7",
        "INSERT INTO o SELECT UPPER(spare), v FROM g",
        "INSERT INTO o SELECT spare, CAST(score AS DOUBLE) FROM TABLE(ML_PREDICT(TABLE g, MODEL m, DESCRIPTOR(v)))",
        "INSERT INTO o SELECT spare, d.v FROM g JOIN d FOR SYSTEM_TIME AS OF g.p AS d ON g.k = d.k",
    ] {
        for (old, new) in [(one, new), (new, one)] {
            assert_eq!(stands_for(old, new), same(&["o.k", "o.v"]), "{old}\n{new}");
        }
    }
    // The new SQL swaps two source columns in the expression that the site computes.
    let swapped = one.replace("k, v * 2", "spare || k, v * 2");
    assert_eq!(stands_for(&swapped, &swapped.replace("spare || k", "k || spare")), same(&["o.k", "o.v"]));
    // The window aggregate runs in the cloud, so the columns that the site sends do not depend on which window results
    // the query selects.
    let grouped = |key: &str| {
        format!(
            "INSERT INTO o SELECT {key}, total FROM (SELECT k, spare, SUM(v) AS total
             FROM TABLE(TUMBLE(TABLE g, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) GROUP BY k, spare, window_start, window_end)"
        )
    };
    assert_eq!(stands_for(&grouped("k"), &grouped("spare")), same(&["k", "v", "spare", "ts"]));
}

#[test]
fn row_fields_keep_their_names_with_other_readers() {
    let tables = "CREATE TABLE g (r ROW<a INT, b INT, c INT>) WITH ('connector' = 'filesystem', 'path' = 'g', 'format' = 'json', \
                  'tier' = 'gateway'); CREATE TABLE o (x INT) WITH ('connector' = 'print'); \
                  CREATE TABLE p (x INT) WITH ('connector' = 'print');";
    let c = "INSERT INTO o SELECT r.c FROM g;";
    let [one, more] = ["", "INSERT INTO p SELECT r.a FROM g;"].map(|more| arrivals(&format!("{tables}{c}{more}")));
    let (id, arrival) = one.first_key_value().expect("one");
    assert_eq!(arrival.columns, more[id].columns);
}

#[test]
fn rows_of_old_revision_may_lack_nullable_columns() {
    let not_null = |sql: String| sql.replace("k STRING", "k STRING NOT NULL").replace("v DOUBLE", "v DOUBLE NOT NULL");
    let tables = not_null(table("g", GATEWAY) + &written("o", ""));
    let [_, above] = halves(&format!("{tables}INSERT INTO o {};", sums("g")));
    for op in &above.operators {
        let may_lack = op.schema.fields.iter().map(|field| field.nullable);
        let is_table = matches!(&op.kind, OperatorKind::Sink(_));
        assert!(may_lack.into_iter().all(|nullable| nullable != is_table), "{}: {:?}", op.name, op.schema);
    }
    let needed = |set: &str| -> Vec<(String, bool)> {
        let sql = format!("{set}{tables}INSERT INTO o {};", sums("g"));
        let bridges = part_of(&sql, &TIERS, PLACES[4]).expect("a plan").bridges;
        let columns = bridges.into_values().flat_map(|bridge| bridge.columns.fields);
        columns.map(|column| (crossing(&column.name).0.to_string(), !column.nullable)).collect()
    };
    let columns =
        |needed| [("k", needed), ("v", needed), ("ts", false)].map(|(name, needed)| (name.to_string(), needed));
    assert_eq!(needed(""), columns(true));
    assert_eq!(needed("SET 'table.exec.sink.not-null-enforcer' = 'drop';"), columns(false));
}

#[test]
fn tables_of_several_tiers_get_the_same_plain_rows_as_insertions() {
    let changes = |name: &str, place: &str| {
        written(name, place)
            .replace("'print'", &format!("'filesystem', 'path' = '{name}', 'format' = 'changelog-json'"))
    };
    let query = "SELECT k, v FROM g WHERE v > 1";
    let tables = table("g", GATEWAY) + &changes("o", "") + &changes("p", GATEWAY);
    let [below, above] = halves(&format!("{tables}INSERT INTO o {query}; INSERT INTO p {query};"));
    let changelogs = |plan: &Plan| -> Vec<String> {
        let sinks = plan.operators.iter().filter(|op| matches!(&op.kind, OperatorKind::Sink(sink) if sink.changelog));
        sinks.map(|op| op.name.clone()).collect()
    };
    assert_eq!((changelogs(&below), changelogs(&above)), (vec!["Sink(p)".into()], vec!["Sink(o)".into()]));
    let crosses = below.operators.iter().find_map(|op| match &op.kind {
        OperatorKind::Sink(sink) if matches!(sink.connector, SinkConnector::Bridge(_)) => Some(&op.schema),
        _ => None,
    });
    let columns: Vec<&str> = crosses.expect("a bridge").fields.iter().map(|field| crossing(&field.name).0).collect();
    assert_eq!(columns, ["k", "v"]);
}
