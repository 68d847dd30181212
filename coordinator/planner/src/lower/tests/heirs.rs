//! Tests which operators of a new revision inherit state from the previous one, and which parts of it.

use super::*;
use crate::{PlannedJob, list_state_inheritances, plan_part};
use ef_proto::ids::OperatorId;
use ef_proto::plan::{Plan, StateInheritance};
use ef_proto::state_transfer::{StateDescription, match_states};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const TABLES: &str = "
CREATE TABLE oslo (press STRING, line INT, parts INT, temperature DOUBLE, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'datagen');
CREATE TABLE bergen WITH ('connector' = 'datagen') LIKE oslo (OVERWRITING OPTIONS);
CREATE TABLE molde WITH ('connector' = 'datagen') LIKE oslo (OVERWRITING OPTIONS);
CREATE TABLE totals (press STRING, a DOUBLE, b DOUBLE, c DOUBLE) WITH ('connector' = 'blackhole');
CREATE TABLE others (press STRING, a DOUBLE, b DOUBLE, c DOUBLE) WITH ('connector' = 'blackhole');
CREATE TABLE latest (press STRING, line INT, a DOUBLE, PRIMARY KEY (press) NOT ENFORCED) WITH ('connector' = 'blackhole');
";

fn planned_text(sql: &str) -> PlannedJob {
    let sql = format!("{TABLES}{sql}");
    let options = PlanOptions { name: "test".into(), ..PlanOptions::default() };
    plan_part(&sql, &BTreeMap::new(), options, &NoModels).unwrap_or_else(|error| panic!("{error}\n{sql}"))
}

/// Plans replacing the `old` SQL by the `new`, and lists which state is inherited, starts empty or is dropped, as `kept
/// | fresh | gone`. A `*` marks a changed WHERE.
fn change(old: &str, new: &str) -> Vec<String> {
    let (old, mut new) = (planned_text(old), planned_text(new));
    let mut heirs = list_state_inheritances(&old, &new);
    let held = old.plan.operators.iter().map(|op| op.id).chain(heirs.iter().map(|heir| heir.new)).collect();
    let severed = new.plan.severed(&held);
    heirs.retain(|heir| !severed.contains(&heir.new));
    for heir in &heirs {
        assert!(old.plan.operator(heir.old).is_some() && new.plan.operator(heir.old).is_none(), "{heir:?}");
    }
    new.plan.heirs.clone_from(&heirs);
    assert_eq!(Plan::decode(&new.plan.encode()).as_ref().map(|plan| &plan.heirs), Ok(&heirs), "a worker can read it");
    let shown = |heir: &StateInheritance| {
        let star = if heir.refiltered { " *" } else { "" };
        format!("{} | {} | {}{star}", heir.kept.join(", "), heir.fresh.join(", "), heir.gone.join(", "))
    };
    heirs.iter().map(shown).collect()
}

/// A query for totals per window over `from`, filtered by `filter`.
fn totals(select: &str, from: &str, filter: &str) -> String {
    let select = format!("{select}, NULL, NULL, NULL");
    let columns: Vec<&str> = select.split(", ").take(3).collect();
    format!(
        "CREATE VIEW readings AS {from};
         INSERT INTO totals SELECT press, {} FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '10' SECOND))
         WHERE {filter} GROUP BY press, window_start, window_end;",
        columns.join(", ")
    )
}

const BOTH: &str = "SELECT * FROM oslo UNION ALL SELECT * FROM bergen";

#[test]
fn ordinary_window_changes_keep_common_aggregates() {
    let old = totals("COUNT(*), SUM(parts)", BOTH, "line > 1");
    let more = format!("SELECT * FROM molde UNION ALL {BOTH} ");
    for (new, expected) in [
        (
            totals("COUNT(*), SUM(parts), AVG(temperature)", BOTH, "line > 1"),
            "COUNT(*), SUM(parts) | AVG(temperature) | ",
        ),
        (totals("MAX(temperature), SUM(parts)", BOTH, "line > 1"), "SUM(parts) | MAX(temperature) | COUNT(*)"),
        (totals("SUM(parts), COUNT(*)", BOTH, "line > 1"), "SUM(parts), COUNT(*) |  | "),
        (totals("COUNT(*), SUM(parts)", BOTH, "line > 2"), "COUNT(*), SUM(parts) |  |  *"),
        (totals("COUNT(*), SUM(parts)", &more, "line > 1"), "COUNT(*), SUM(parts) |  | "),
        (totals("COUNT(*), SUM(parts)", "SELECT * FROM oslo", "line > 1"), "COUNT(*), SUM(parts) |  | "),
        (totals("SUM(parts)", &more, "line > 2 AND temperature > 0"), "SUM(parts) |  | COUNT(*) *"),
    ] {
        assert_eq!(change(&old, &new), [expected], "{new}");
    }
}

#[test]
fn state_of_another_meaning_is_left_alone() {
    let old = totals("COUNT(*), SUM(parts)", BOTH, "line > 1");
    for new in [
        old.replace("GROUP BY press,", "GROUP BY press, line,"),
        old.replace("SELECT press, ", "SELECT UPPER(press), ").replace("GROUP BY press,", "GROUP BY UPPER(press),"),
        old.replace("'10' SECOND", "'20' SECOND"),
        old.replace(
            "TUMBLE(TABLE readings, DESCRIPTOR(ts), ",
            "HOP(TABLE readings, DESCRIPTOR(ts), INTERVAL '5' SECOND, ",
        ),
        totals("COUNT(*), SUM(parts)", "SELECT * FROM molde", "line > 1"),
        totals("MIN(parts)", BOTH, "line > 1"),
        // This query inherits no state: it has the same windows as the old one, but another filter and another sink table.
        totals("COUNT(*), SUM(parts)", BOTH, "line > 2").replace("INTO totals", "INTO others"),
        // The new query sums a column that has the same name as in the old query, but is computed differently.
        totals("SUM(parts)", "SELECT press, line, parts * 2 AS parts, temperature, ts FROM oslo", "line > 1"),
    ] {
        assert_eq!(change(&old, &new), Vec::<String>::new(), "{new}");
    }
    // An old operator's state is not inherited if it fits two operators of the new query equally well.
    let two = |a: u32, b: u32| {
        let one = |line| totals("COUNT(*)", BOTH, &format!("line = {line}"));
        let (first, second) = (one(a), one(b));
        first + second.split_once(';').expect("behind the view").1
    };
    assert_eq!(change(&two(1, 2), &two(1, 3)), ["COUNT(*) |  |  *"], "one of them is the same");
    assert_eq!(change(&two(1, 2), &two(3, 4)), Vec::<String>::new());
}

#[test]
fn other_operators_inherit_state_if_they_store_the_same_rows() {
    let from = |tables: &[&str], filter: &str| {
        let one = |table: &&str| format!("SELECT press, line, temperature, ts FROM {table} WHERE {filter}");
        tables.iter().map(one).collect::<Vec<_>>().join(" UNION ALL ")
    };
    let groups = |select: &str, from: String| {
        format!("INSERT INTO latest SELECT press, 1, {select} FROM ({from}) GROUP BY press;")
    };
    let newest = |from: String| {
        format!(
            "INSERT INTO latest SELECT press, line, temperature FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY press
             ORDER BY temperature DESC) AS n FROM ({from})) WHERE n = 1;"
        )
    };
    let two = || from(&["oslo", "bergen"], "line > 1");
    let three = || from(&["oslo", "bergen", "molde"], "line > 1");
    let other = || from(&["oslo", "bergen"], "line > 2");
    let none = Vec::<String>::new();
    let old = groups("SUM(temperature)", two());
    assert_eq!(change(&old, &groups("SUM(temperature) + MAX(line)", three())), ["SUM(temperature) | MAX(line) | "]);
    assert_eq!(change(&old, &groups("SUM(temperature)", other())), ["SUM(temperature) |  |  *"]);
    assert_eq!(change(&newest(two()), &newest(three())), [" |  | "]);
    assert_eq!(change(&newest(two()), &newest(other())), none, "rows that the new text leaves out would stay");
    let twice = format!("{} UNION ALL {}", from(&["oslo"], "line > 1"), from(&["oslo"], "TRUE"));
    assert_eq!(
        change(&newest(twice), &newest(from(&["oslo"], "line > 1"))),
        none,
        "and so would those of the other way"
    );
    let joined = |right: String| {
        format!(
            "INSERT INTO totals SELECT o.press, o.temperature, r.temperature, NULL FROM oslo o JOIN ({right}) r ON o.press = r.press;"
        )
    };
    let bergen = || joined(from(&["bergen"], "line > 1"));
    assert_eq!(change(&bergen(), &joined(from(&["bergen", "molde"], "line > 1"))), [" |  | "]);
    assert_eq!(change(&bergen(), &joined(from(&["molde"], "line > 1"))), none, "rows of another table would stay");
    // An aggregate must not keep its state if the upstream operator that sends it updates is reset: it would count rows twice.
    let counts = |by: &str, from: String| {
        format!(
            "INSERT INTO latest SELECT 'all', 1, SUM(t) FROM (SELECT {by}, COUNT(*) AS n, SUM(temperature) AS t FROM ({from}) GROUP BY {by}) GROUP BY n;"
        )
    };
    assert_eq!(change(&counts("press", two()), &counts("press", three())).len(), 2);
    assert_eq!(change(&counts("press", two()), &counts("line", two())), none);
    assert_eq!(change(&counts("press", two()), &counts("press", other())).len(), 2);
    let anew = counts("press", other()).replace("SUM(t)", "SUM(t) + MAX(t)");
    assert_eq!(change(&counts("press", two()), &anew), none, "a new aggregate would not know what is taken back");
}

#[test]
fn union_branch_that_repeats_its_rows_differently_resets_the_groups() {
    let count_with = |branch: &str| {
        format!(
            "INSERT INTO latest SELECT press, 1, COUNT(*) FROM (SELECT press FROM oslo UNION ALL {branch}) GROUP BY press;"
        )
    };
    let items = |table: &str, array: &str| format!("SELECT press FROM {table} CROSS JOIN UNNEST({array}) AS u (item)");
    let old = count_with(&items("bergen", "ARRAY[line]"));

    for branch in [items("bergen", "ARRAY[line, parts]"), "SELECT press FROM bergen".into()] {
        assert_eq!(change(&old, &count_with(&branch)), Vec::<String>::new(), "{branch}");
        assert_eq!(change(&count_with(&branch), &old), Vec::<String>::new(), "{branch}");
    }
    assert_eq!(change(&old, &count_with(&items("molde", "ARRAY[line]"))), ["COUNT(*) |  | "], "another table");
}

#[test]
fn aggregate_of_a_cast_is_reset_if_the_column_gets_another_type() {
    let query = |ty: &str| {
        format!(
            "CREATE TABLE t (press STRING, v {ty}) WITH ('connector' = 'datagen');
             INSERT INTO latest SELECT press, CHAR_LENGTH(MAX(CAST(v AS STRING))), COUNT(*) FROM t GROUP BY press;"
        )
    };
    let count_kept_aggregates = |ty: &str| {
        let [old, new] = ["INT", ty].map(|ty| planned_text(&query(ty)));
        let [old, new]: [StateDescription; 2] =
            [old, new].map(|job| serde_json::from_str(&job.plan.state_description).expect("JSON"));
        match_states(&old.meanings, &new.meanings).iter().map(|origin| origin.inheritance.kept.len()).sum::<usize>()
    };

    assert_eq!(count_kept_aggregates("BIGINT"), 2);
    assert_eq!(count_kept_aggregates("DOUBLE"), 1, "'1' has become '1.0'");
}

#[test]
fn groups_after_join_survive_extra_table_on_one_side() {
    let joined = |left: &str, right: &str| {
        format!(
            "INSERT INTO totals SELECT press, SUM(parts), NULL, NULL FROM (SELECT l.press, r.parts FROM ({left}) l
               JOIN {right} r ON l.press = r.press) GROUP BY press;"
        )
    };
    let (one, two) = ("SELECT * FROM oslo", "SELECT * FROM oslo UNION ALL SELECT * FROM molde");
    let both = |changes: Vec<String>| changes.into_iter().collect::<std::collections::BTreeSet<_>>();
    assert_eq!(
        both(change(&joined(one, "bergen"), &joined(two, "bergen"))),
        both(vec![" |  | ".into(), "SUM(parts) |  | ".into()])
    );
    assert_eq!(change(&joined(one, "bergen"), &joined(one, "molde")), Vec::<String>::new(), "other rows are summed up");
}

#[test]
fn windows_keep_state_when_downstream_join_is_reset() {
    let joined = |more: &str| {
        format!(
            "CREATE VIEW windows AS SELECT press, COUNT(*) AS n, {more} AS x
               FROM TABLE(TUMBLE(TABLE oslo, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY press, window_start, window_end;
             INSERT INTO totals SELECT w.press, w.n, w.x, c.n FROM windows w
               JOIN (SELECT press, COUNT(*) AS n FROM bergen GROUP BY press) c ON w.press = c.press;"
        )
    };
    assert_eq!(change(&joined("MAX(line)"), &joined("SUM(parts)")), ["COUNT(*) | SUM(parts) | MAX(line)"]);
}

#[test]
fn consumer_of_updates_keeps_state_only_with_its_producer() {
    let tables = "
        CREATE TABLE cdc (press STRING, line INT) WITH ('connector' = 'filesystem', 'path' = 'cdc', 'format' = 'debezium-json');
        CREATE TABLE found (press STRING, n INT) WITH ('connector' = 'blackhole');";
    // Plans both revisions of a query and returns two lists of operator names. First: operators that must be reset,
    // because an operator that they exchange updates with has lost its state. Second: operators that keep their state
    // but send updates to an operator without state.
    let change = |old: &str, new: &str| {
        let plan = |select: &str| planned_text(&format!("{tables} INSERT INTO found {select};")).plan;
        let (old, new) = (plan(old), plan(new));
        let held = old.operators.iter().map(|op| op.id).collect();
        let name = |id: OperatorId| new.operator(id).map(|op| op.name.clone()).unwrap_or_default();
        let severed: Vec<String> = new.severed(&held).into_iter().map(name).collect();
        let unseen = new.updates().into_iter().filter(|(from, to)| held.contains(from) && !held.contains(to));
        (severed.join(", "), unseen.map(|(from, _)| name(from)).collect::<Vec<_>>().join(", "))
    };
    let counts = "SELECT press, CAST(COUNT(*) AS INT) AS n FROM oslo GROUP BY press";
    let distinct = "SELECT press, line FROM (SELECT DISTINCT press, line FROM oslo)";
    let by_press = "GroupAggregate(by press)";
    for (old, new, severed, unseen) in [
        (counts, format!("SELECT MAX(press), n FROM ({counts}) GROUP BY n"), by_press, by_press),
        (counts, format!("SELECT c.press, n FROM oslo JOIN ({counts}) c ON n = line"), by_press, by_press),
        (counts, format!("SELECT press, n FROM ({counts}) WHERE n > 3"), "", ""),
        // An aggregate added over insert-only input needs no old state: it just counts the rows from now on.
        (distinct, format!("SELECT MAX(press), line FROM ({distinct}) GROUP BY line"), "", ""),
        // A source keeps its read position when the query over it changes.
        ("SELECT press, line FROM cdc", "SELECT MAX(press), line FROM cdc GROUP BY line".into(), "", "Source(cdc)"),
    ] {
        assert_eq!(change(old, &new), (severed.into(), unseen.into()), "{new}");
    }
}

/// The parameters of a generated query, for comparing two revisions.
#[derive(Clone, Debug, PartialEq)]
struct RandomQuerySpec {
    calls: Vec<&'static str>,
    tables: Vec<&'static str>,
    filter: u32,
    key: &'static str,
    seconds: u32,
}

impl RandomQuerySpec {
    fn any(rng: &mut SmallRng) -> RandomQuerySpec {
        let calls = ["COUNT(*)", "SUM(parts)", "AVG(temperature)", "MAX(parts)", "COUNT(DISTINCT line)"];
        let mut some = |of: &[&'static str]| {
            let mut taken: Vec<&'static str> = of.iter().copied().filter(|_| rng.random_bool(0.5)).collect();
            if taken.is_empty() {
                taken.push(of[rng.random_range(0..of.len())]);
            }
            let by = rng.random_range(0..taken.len());
            taken.rotate_left(by);
            taken.truncate(3);
            taken
        };
        let (calls, tables) = (some(&calls), some(&["oslo", "bergen", "molde"]));
        let key = if rng.random_bool(0.8) { "press" } else { "CAST(line AS STRING)" };
        let seconds = if rng.random_bool(0.8) { 10 } else { 20 };
        RandomQuerySpec { calls, tables, filter: rng.random_range(0..3), key, seconds }
    }

    fn sql(&self) -> String {
        let from: Vec<String> = self.tables.iter().map(|table| format!("SELECT * FROM {table}")).collect();
        let text = totals(&self.calls.join(", "), &from.join(" UNION ALL "), &format!("line > {}", self.filter));
        let text = text.replace("SELECT press,", &format!("SELECT {},", self.key));
        text.replace("GROUP BY press", &format!("GROUP BY {}", self.key))
            .replace("'10'", &format!("'{}'", self.seconds))
    }
}

#[test]
fn random_changes_keep_what_both_revisions_share() {
    let mut goes_on = 0;
    for seed in 0..60 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let (old, mut new) = (RandomQuerySpec::any(&mut rng), RandomQuerySpec::any(&mut rng));
        // Bias the random edits of the query towards small ones.
        if rng.random_bool(0.5) {
            new = RandomQuerySpec { key: old.key, seconds: old.seconds, ..new };
        }
        let among = |some: &[&'static str], others: &[&'static str]| -> Vec<&'static str> {
            some.iter().copied().filter(|call| others.contains(call)).collect()
        };
        let without = |some: &[&'static str], others: &[&'static str]| -> Vec<&'static str> {
            some.iter().copied().filter(|call| !others.contains(call)).collect()
        };
        let kept = among(&new.calls, &old.calls);
        let fits = (old.key, old.seconds) == (new.key, new.seconds) && !among(&new.tables, &old.tables).is_empty();
        let mut expected = Vec::new();
        let sorted = |mut names: Vec<&'static str>| {
            names.sort_unstable();
            names.join(", ")
        };
        let is_same = |a: &RandomQuerySpec, b: &RandomQuerySpec| {
            let tables = sorted(a.tables.clone()) == sorted(b.tables.clone());
            tables && (&a.calls, a.filter, a.key, a.seconds) == (&b.calls, b.filter, b.key, b.seconds)
        };
        if fits && !kept.is_empty() && !is_same(&old, &new) {
            let star = if old.filter == new.filter { "" } else { " *" };
            let (fresh, gone) = (without(&new.calls, &old.calls), without(&old.calls, &new.calls));
            expected.push(format!("{} | {} | {}{star}", sorted(kept), sorted(fresh), sorted(gone)));
            goes_on += 1;
        }
        let in_order = |line: String| {
            let (parts, star) = line.strip_suffix(" *").map_or((line.as_str(), ""), |parts| (parts, " *"));
            let part = |part: &str| {
                let mut names: Vec<&str> = part.split(", ").collect();
                names.sort_unstable();
                names.join(", ")
            };
            parts.split(" | ").map(part).collect::<Vec<_>>().join(" | ") + star
        };
        let found: Vec<String> = change(&old.sql(), &new.sql()).into_iter().map(in_order).collect();
        assert_eq!(found, expected, "seed {seed}\n{old:?}\n{new:?}");
    }
    assert!(goes_on > 10, "{goes_on}");
}
