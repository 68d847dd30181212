//! Tests jobs divided among tiers: what runs where, that the parts fit together, and what is rejected.

use super::*;
use crate::contract::options::JobPartSpec;
use crate::replace::bridges::PlannedBridge;
use crate::tests::AnyModel;
use crate::text::error::PlannerError;
use crate::{PlannedJob, plan_part};
use ef_proto::connector::{BridgeReaders, BridgeSinkOptions, SinkConnector, SourceConnector, UplinkOptions};
use ef_proto::placement::Tier;
use ef_proto::plan::{Plan, PlanOperator, Sink};

pub const TIERS: [Tier; 3] = [Tier::Gateway, Tier::Regional, Tier::Cloud];
/// The tier, site name and `plant` label of each location at which the tests plan a job; the last is the top tier.
pub const PLACES: [(Tier, &str, &str); 5] = [
    (Tier::Gateway, "a/line", "a"),
    (Tier::Gateway, "b/line", "b"),
    (Tier::Regional, "a", "a"),
    (Tier::Regional, "b", "b"),
    (Tier::Cloud, "", ""),
];

pub fn part_of(sql: &str, tiers: &[Tier], (here, site, plant): (Tier, &str, &str)) -> Result<PlannedJob, PlannerError> {
    let labels = BTreeMap::from([("plant".to_string(), plant.to_string())]);
    let cut = JobPartSpec {
        job: "j1".into(),
        tiers: tiers.to_vec(),
        here,
        site: site.into(),
        labels,
        slices: false,
        continued: BTreeMap::new(),
        columns: BTreeMap::new(),
    };
    let vars = BTreeMap::from([("input".to_string(), "in".to_string()), ("output".to_string(), "out".to_string())]);
    let options = PlanOptions { name: "test".into(), cut: Some(cut), ..PlanOptions::default() };
    plan_part(sql, &vars, options, &AnyModel)
}

/// Plans a job twice: for a gateway site with the label `plant=a`, and for the top tier.
#[track_caller]
pub fn halves(sql: &str) -> [Plan; 2] {
    [PLACES[0], PLACES[4]].map(|place| match part_of(sql, &TIERS, place) {
        Ok(planned) => planned.plan,
        Err(error) => panic!("{error}\n{sql}"),
    })
}

/// The names of a plan's operators, without Calcs.
pub fn names(plan: &Plan) -> Vec<&str> {
    plan.operators.iter().map(|op| op.name.as_str()).filter(|name| *name != "Calc").collect()
}

/// If the operator sends or receives rows between tiers, returns whether it sends, the stream's name, and the columns.
fn bridge(op: &PlanOperator) -> Option<(bool, &str, String)> {
    let columns = |schema: &Schema| {
        format!("{:?}", schema.fields.iter().map(|field| (&field.name, &field.ty)).collect::<Vec<_>>())
    };
    match &op.kind {
        OperatorKind::Sink(sink) => match &sink.connector {
            SinkConnector::Bridge(bridge) => Some((true, &bridge.stream, columns(&op.schema))),
            _ => None,
        },
        OperatorKind::Source(source) => match &source.connector {
            SourceConnector::Bridge(bridge) => Some((false, &bridge.stream, columns(&source.physical))),
            _ => None,
        },
        _ => None,
    }
}

/// Plans the SQL for every tier and site, and checks that these plans together contain the whole job. Returns whether
/// the job spans several tiers, or None if it is rejected.
#[track_caller]
fn fits_together(sql: &str) -> Option<bool> {
    let parts: Vec<Result<PlannedJob, PlannerError>> =
        PLACES.iter().map(|place| part_of(sql, &TIERS, *place)).collect();
    if let Err(error) = &parts[0] {
        assert!(!error.to_string().contains("nternal error"), "{error}\n{sql}");
        assert!(parts.iter().all(|part| part.as_ref().err() == Some(error)), "places disagree: {error}\n{sql}");
        return None;
    }
    let parts: Vec<PlannedJob> = parts.into_iter().map(|part| part.expect("as at the first place")).collect();
    let vars = BTreeMap::from([("input".to_string(), "in".to_string()), ("output".to_string(), "out".to_string())]);
    let options = PlanOptions { name: "test".into(), ..PlanOptions::default() };
    let whole = plan(sql, &vars, options, &AnyModel).expect("its parts can be planned");
    let tiers = &parts[4].tiers;
    if tiers.is_empty() {
        assert_eq!(parts[4].plan, whole, "a job that is not divided is planned as ever\n{sql}");
        assert!(parts[..4].iter().all(|part| part.plan.operators.is_empty()), "{sql}");
        return Some(false);
    }
    let mut at: BTreeMap<_, BTreeSet<Tier>> = BTreeMap::new();
    let mut ends: [BTreeMap<&str, BTreeSet<(Tier, String)>>; 2] = Default::default();
    for ((tier, site, plant), part) in PLACES.iter().zip(&parts) {
        assert_eq!(part.plan.validate(), Ok(()), "{sql}");
        assert_eq!(Plan::decode(&part.plan.encode()).as_ref(), Ok(&part.plan), "crosses to a worker unchanged\n{sql}");
        assert_eq!(&part.tiers, tiers, "{sql}");
        // The parent coordinator passes only the tiers that run a part of the job. Planning with just those must give
        // the same plan.
        let again = part_of(sql, tiers, (*tier, *site, *plant)).expect("as with all tiers");
        assert!(again.plan == part.plan && again.tiers == *tiers, "at {tier} {site}:\n{sql}");
        assert!([&part.bridges, &again.bridges] == [&parts[4].bridges; 2], "at {tier} {site}: other bridges\n{sql}");
        for op in &part.plan.operators {
            match bridge(op) {
                Some((lower, stream, columns)) => {
                    ends[usize::from(lower)].entry(stream).or_default().insert((*tier, columns));
                }
                None => {
                    at.entry(op.id).or_default().insert(*tier);
                }
            }
        }
    }
    let whole: BTreeSet<_> = whole.operators.iter().map(|op| op.id).collect();
    assert_eq!(at.keys().copied().collect::<BTreeSet<_>>(), whole, "{sql}");
    assert!(at.values().all(|tiers| tiers.len() == 1), "an operator in two places: {at:?}\n{sql}");
    let [sources, sinks] = &ends;
    assert_eq!(sources.keys().collect::<Vec<_>>(), sinks.keys().collect::<Vec<_>>(), "{sql}");
    for (source, sink) in sources.values().zip(sinks.values()) {
        let (source, sink) = (source.first().expect("one"), sink.first().expect("one"));
        assert!(source.0 > sink.0 && source.1 == sink.1, "{source:?} {sink:?}\n{sql}");
    }
    assert!(ends.iter().flat_map(BTreeMap::values).all(|ends| ends.len() == 1), "{ends:?}\n{sql}");
    Some(true)
}

pub fn table(name: &str, place: &str) -> String {
    format!(
        "CREATE TABLE {name} (k STRING, v DOUBLE, spare STRING, ts TIMESTAMP(3), p AS PROCTIME(), WATERMARK FOR ts AS ts) \
         WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'json'{place});\n"
    )
}

pub fn written(name: &str, place: &str) -> String {
    format!("CREATE TABLE {name} (k STRING, v DOUBLE) WITH ('connector' = 'print'{place});\n")
}

pub const GATEWAY: &str = ", 'tier' = 'gateway'";
pub const KEYED: &str = ", 'tier' = 'gateway', 'site.key' = 'k'";
const PLANT_A: &str = ", 'tier' = 'gateway', 'site.selector' = 'plant=a'";
pub const REGIONAL: &str = ", 'tier' = 'regional'";

/// The SQL of a tumbling window over a test table.
fn tumble(table: &str) -> String {
    format!("TABLE(TUMBLE(TABLE {table}, DESCRIPTOR(ts), INTERVAL '1' MINUTE))")
}

pub fn sums(table: &str) -> String {
    format!("SELECT k, SUM(v) FROM {} WHERE v > 1 GROUP BY k, window_start, window_end", tumble(table))
}

pub fn joined() -> String {
    let side = |table: &str| format!("(SELECT k, v, window_start, window_end FROM {})", tumble(table));
    let on = "l.k = r.k AND l.window_start = r.window_start AND l.window_end = r.window_end";
    format!("SELECT l.k, r.v FROM {} AS l JOIN {} AS r ON {on}", side("g"), side("h"))
}

#[test]
fn the_parts_of_a_job_make_the_whole_job_wherever_its_tables_are() {
    let queries = [
        "SELECT k, v * 2 FROM g WHERE v > 1".to_string(),
        "SELECT k, v FROM g UNION ALL SELECT k, v FROM h WHERE v > 2".to_string(),
        sums("g"),
        joined(),
        format!("{}; INSERT INTO o SELECT k, v FROM h", sums("g")),
        "SELECT k, CAST(score AS DOUBLE) FROM TABLE(ML_PREDICT(TABLE g, MODEL m, DESCRIPTOR(v)))".into(),
        "SELECT g.k, d.v FROM g JOIN d FOR SYSTEM_TIME AS OF g.p AS d ON g.k = d.k".into(),
        "SELECT k, SUM(v) FROM g GROUP BY k UNION ALL SELECT k, v FROM h".to_string(),
    ];
    let model = "CREATE MODEL m INPUT (x DOUBLE) OUTPUT (score FLOAT) WITH ('provider' = 'onnx', 'path' = 'm.onnx');\n";
    let (mut divided, mut refused) = (0, 0);
    for query in &queries {
        for g in ["", KEYED, PLANT_A, REGIONAL] {
            for h in [g, GATEWAY] {
                for o in ["", GATEWAY, REGIONAL] {
                    let looked_up =
                        written("d", h).replace("'print'", "'redis', 'url' = 'redis://localhost', 'format' = 'json'");
                    let sql = table("g", g) + &table("h", h) + &looked_up + model + &written("o", o);
                    match fits_together(&format!("{sql} INSERT INTO o {query};")) {
                        None => refused += 1,
                        Some(parts) => divided += usize::from(parts),
                    }
                }
            }
        }
    }
    assert!(divided > 50 && refused > 20, "{divided} divided, {refused} refused");
}

#[test]
fn recorded_jobs_can_be_divided() {
    let data = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data");
    let mut folders = vec![data.join("cases"), data.join("flink/jobs")];
    let mut texts = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            match entry.path() {
                path if path.is_dir() => folders.push(path),
                path if path.file_name().is_some_and(|name| name == "job.sql") => {
                    texts.push(std::fs::read_to_string(path).expect("a text"));
                }
                _ => {}
            }
        }
    }
    let results = texts.iter().map(|text| fits_together(&format!("SET 'tier' = 'gateway';\n{text}")));
    let divided = results.filter(|result| *result == Some(true)).count();
    assert!(divided > 10, "{divided} of {}", texts.len());
}

#[test]
fn plans_of_parts_match_golden_file() {
    let sql = table("g", &format!("{GATEWAY}, 'error.table' = 'bad'")) + &table("h", KEYED);
    let bad = "CREATE TABLE bad (line BIGINT, raw STRING) WITH ('connector' = 'print');";
    let sql = format!("{sql}{bad}{}INSERT INTO o {}; INSERT INTO o {};", written("o", ""), sums("g"), sums("h"));
    let [below, above] = halves(&sql).map(|plan| text(&plan));
    is_golden("divided", &format!("-- at a site\n{below}\n-- above\n{above}"));
}

#[test]
fn the_filter_runs_at_the_site_and_only_needed_columns_cross() {
    let sql = table("g", GATEWAY);
    let [below, above] =
        halves(&format!("{sql} {};", sums("g").replace("SELECT k, SUM(v)", "SELECT k, SUM(v) AS total")));
    assert_eq!(names(&below), ["Source(g)", "Sink(g to cloud)"]);
    assert_eq!(names(&above), ["Source(g from gateway)", "WindowAggregate(TUMBLE(1 min) by k)", "Sink(stdout)"]);
    let (below, above) = (text(&below), text(&above));
    assert!(below.contains("Sink(g to cloud, bridge 'j1/") && below.contains("columns=[k, v, ts]"), "{below}");
    assert!(below.contains("where=[(v > 1"), "{below}");
    assert!(above.contains("Source(g from gateway, bridge 'j1/") && above.contains("select=[k, v, ts]"), "{above}");
    // Filters run at the site: over a view, over an aggregate's results, and over a UNION of tables at different sites.
    let views = "CREATE VIEW w AS SELECT UPPER(k) AS key, v + 1 AS more, spare FROM g;\n";
    let [below, _] = halves(&format!("{sql}{views} SELECT key, COUNT(*) FROM w WHERE more > 3 GROUP BY key;"));
    assert!(text(&below).contains("where=") && text(&below).contains("columns=[key]"), "{}", text(&below));
    let grouped = sums("g").replace("WHERE v > 1 ", "");
    let [below, _] = halves(&format!("{sql} SELECT * FROM ({grouped}) WHERE k <> 'x';"));
    assert!(text(&below).contains("where="), "{}", text(&below));
    let union = "SELECT k FROM (SELECT * FROM g UNION ALL SELECT * FROM h) WHERE v > 1;";
    let [below, _] = halves(&format!("{}{}{union}", table("g", PLANT_A), table("h", GATEWAY)));
    assert_eq!(text(&below).matches("where=").count(), 2, "{}", text(&below));
    assert_eq!(text(&below).matches("columns=[k]").count(), 2, "{}", text(&below));
}

#[test]
fn bridge_max_hold_comes_from_upstream_tables() {
    let held = |options: [&str; 2]| {
        let [g, h] = options.map(|option| format!("{GATEWAY}{option}"));
        let sql = "SELECT k FROM g UNION ALL SELECT k FROM h;";
        let [_, above] = halves(&(table("g", &g) + &table("h", &h) + sql));
        let bridges = above.operators.iter().filter_map(|op| match &op.kind {
            OperatorKind::Source(source) => match &source.connector {
                SourceConnector::Bridge(bridge) => Some(bridge.max_hold_ms),
                _ => None,
            },
            _ => None,
        });
        bridges.collect::<Vec<_>>()
    };
    let hour = ", 'offline.max-hold' = '1 h'";
    assert!(held(["", ""]).iter().all(Option::is_none));
    assert!(held([hour, ""]).contains(&Some(3_600_000)) && held([hour, hour]).iter().all(Option::is_some));
    let sql = table("g", ", 'offline.max-hold' = '0 s'") + "SELECT k FROM g;";
    let error = part_of(&sql, &TIERS, PLACES[4]).expect_err("refused").to_string();
    assert!(error.contains("'offline.max-hold'") && error.contains("'1 h'"), "{error}");
}

#[test]
fn bridge_names_the_sites_that_its_rows_come_from() {
    let places = |selectors: [&str; 2]| {
        let [g, h] = selectors.map(|selector| format!("{GATEWAY}, 'site.selector' = 'plant={selector}'"));
        let sql = table("g", &g) + &table("h", &h) + "SELECT k FROM g UNION ALL SELECT k FROM h;";
        let planned = part_of(&sql, &TIERS, PLACES[4]).expect("it is planned");
        let place = |bridge: &PlannedBridge| bridge.place.to_string();
        let ids: Vec<_> = planned.bridges.keys().copied().collect();
        (ids, planned.bridges.values().map(place).collect::<BTreeSet<_>>())
    };
    let (ids, named) = places(["a", "b"]);
    assert_eq!(named, BTreeSet::from(["a", "b"].map(|plant| format!("tier gateway, sites plant={plant}"))));
    assert_eq!(places(["a", "c"]).0, ids, "rows of other sites go on in the same bridges");
}

#[test]
fn work_over_the_sites_key_stays_at_the_site() {
    let tables = |key: &str| {
        let key = format!(", 'tier' = 'gateway'{key}");
        table("g", &key) + &table("h", &key) + &written("o", "")
    };
    let renamed = "SELECT d, SUM(v) FROM (SELECT k AS d, v, window_start, window_end FROM W) GROUP BY d, window_start, window_end";
    let renamed = renamed.replace('W', &tumble("g"));
    let other = sums("g").replace("SELECT k", "SELECT spare").replace("BY k", "BY spare");
    for (query, operator, key, stays) in [
        (sums("g"), "WindowAggregate", ", 'site.key' = 'k'", true),
        (sums("g"), "WindowAggregate", "", false),
        (renamed, "WindowAggregate", ", 'site.key' = 'k'", true),
        (other, "WindowAggregate", ", 'site.key' = 'k'", false),
        (joined(), "WindowJoin", ", 'site.key' = 'k'", true),
        (joined(), "WindowJoin", ", 'site.key' = 'spare'", false),
        ("SELECT k, SUM(v) FROM g GROUP BY k".into(), "GroupAggregate", ", 'site.key' = 'k'", false),
    ] {
        let [below, above] = halves(&format!("{}INSERT INTO o {query};", tables(key)));
        let found = [&below, &above].map(|plan| !kinds(plan, operator).is_empty());
        assert_eq!(found, [stays, !stays], "{key}: {query}");
        assert_eq!((names(&above).last(), names(&below).contains(&"Sink(o)")), (Some(&"Sink(o)"), false));
    }
}

#[test]
fn late_and_undecodable_rows_cross_by_bridges_of_their_own() {
    let sides = ", 'late.table' = 'late', 'error.table' = 'bad'";
    let bad = "(table_name STRING, file STRING, line BIGINT, raw STRING, error STRING)";
    let sql = |key: &str, place: &str| {
        let bad = format!("CREATE TABLE bad {bad} WITH ('connector' = 'print'{place});");
        format!("{}{}{bad}\n{};", table("g", &format!("{key}{sides}")), written("late", ""), sums("g"))
    };
    let [below, above] = halves(&sql(KEYED, ""));
    let sinks = |plan: &Plan| -> Vec<String> {
        names(plan).into_iter().filter(|name| name.starts_with("Sink")).map(str::to_string).collect()
    };
    assert_eq!(sinks(&below).len(), 3, "{}", text(&below));
    assert!(sinks(&below).contains(&"Sink(undecodable rows of g to cloud)".into()), "{}", text(&below));
    assert_eq!(sinks(&above), ["Sink(stdout)", "Sink(late)", "Sink(bad)"]);
    let [below, above] = halves(&sql(GATEWAY, GATEWAY));
    assert!(sinks(&below).contains(&"Sink(bad)".into()) && sinks(&above) == ["Sink(stdout)", "Sink(late)"]);
}

#[test]
fn site_knows_what_reads_its_windows() {
    let declared = table("g", &format!("{KEYED}, 'scan.watermark.idle-timeout' = '1 s'"))
        + "CREATE VIEW w AS SELECT k, MAX(v) AS v, window_time AS ts FROM TUMBLE(TABLE g, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
           GROUP BY k, window_start, window_end, window_time;";
    let hourly = |call: &str, input: &str| {
        format!(
            "SELECT {call} FROM TUMBLE(TABLE {input}, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY window_start, window_end"
        )
    };

    for (query, keep_state, fill_gaps) in [
        ("SELECT k, v FROM w".into(), false, false),
        ("SELECT SUM(v) FROM w".into(), true, false),
        (hourly("TIME_WEIGHTED_AVG(v, ts)", "w"), true, true),
        (hourly("TIME_WEIGHTED_AVG(v, ts)", "g"), false, false),
    ] {
        let [site, _] = halves(&format!("{declared}{query};"));
        let bridges = site.operators.iter().filter(|op| op.kind.is_bridge());
        let readers: Vec<_> = bridges.map(|op| op.kind.bridge_readers()).collect();
        assert_eq!(readers, [BridgeReaders { keep_state, fill_gaps }], "{query}");
    }
}

#[test]
fn outer_join_on_a_site_key_runs_in_the_tier_of_its_sink() {
    for (sink_place, expected) in [(GATEWAY, [true, false]), ("", [false, true])] {
        let sql = table("g", KEYED)
            + &table("h", KEYED)
            + &written("o", sink_place)
            + "INSERT INTO o SELECT g.k, h.v FROM g LEFT JOIN h ON g.k = h.k;";
        let has_join = |plan: Plan| plan.operators.iter().any(|op| matches!(op.kind, OperatorKind::Join(_)));
        assert_eq!(halves(&sql).map(has_join), expected);
    }
}

#[test]
fn table_options_configure_the_uplink() {
    let read = "'offline.max-size' = '10 gb', 'offline.on-full' = 'drop-oldest', 'link.rate-limit' = '1 mb'";
    let sql = table("g", &format!("{GATEWAY}, {read}"))
        + &table("h", GATEWAY)
        + &written("o", "")
        + &written("alarms", ", 'link.priority' = 'high'");
    let uplinks = |query: &str| -> BTreeMap<String, UplinkOptions> {
        let [below, _] = halves(&format!("{sql}{query}"));
        let of = |op: PlanOperator| match op.kind {
            OperatorKind::Sink(Sink { table, connector: SinkConnector::Bridge(bridge), .. }) => {
                let BridgeSinkOptions { log_bytes, drops_oldest, rate_limit, urgent, .. } = bridge;
                Some((table, UplinkOptions { log_bytes: Some(log_bytes), drops_oldest, rate_limit, urgent }))
            }
            _ => None,
        };
        below.operators.into_iter().filter_map(of).collect()
    };
    let usual = UplinkOptions { log_bytes: Some(BridgeSinkOptions::LOG_BYTES), ..UplinkOptions::default() };
    let said =
        UplinkOptions { log_bytes: Some(10 << 30), drops_oldest: true, rate_limit: Some(1 << 20), urgent: false };
    let alone = "INSERT INTO o SELECT k, v FROM g; INSERT INTO alarms SELECT k, v FROM h WHERE v > 9;";
    let expected = [("g to cloud", said), ("h to cloud", UplinkOptions { urgent: true, ..usual })];
    assert_eq!(uplinks(alone), expected.map(|(table, uplink)| (table.to_string(), uplink)).into());
    // Two INSERTs into tables in the parent tier share one stream of rows from the site.
    let both = uplinks("INSERT INTO o SELECT k, v FROM g; INSERT INTO alarms SELECT k, v FROM g;");
    assert_eq!(both.into_values().collect::<Vec<_>>(), [UplinkOptions { urgent: true, ..said }]);
    let misspelt = format!("{}SELECT k FROM g;", sql.replace("offline.on-full", "offline.on-ful"));
    let error = part_of(&misspelt, &TIERS, PLACES[0]).expect_err("refused").to_string();
    assert!(error.contains("did you mean 'offline.on-full'"), "{error}");
}

#[test]
fn a_table_without_sites_is_where_the_rows_are() {
    let sql = format!("{}{} INSERT INTO o SELECT k, v FROM g;", table("g", PLANT_A), written("o", GATEWAY));
    let [a, b, _, _, top] = PLACES.map(|place| names(&part_of(&sql, &TIERS, place).expect("a plan").plan).len());
    assert_eq!([a, b, top], [2, 0, 0]);
    let [_, above] = halves(&sql);
    assert!(text(&above).ends_with("Other places run all operators of the job.\n"), "{}", text(&above));
}

#[test]
fn site_part_tolerates_unlimited_checkpoint_failures() {
    let sql = "SET 'restart-strategy.type' = 'fixed-delay'; SET 'restart-strategy.fixed-delay.attempts' = '2';
               SET 'execution.checkpointing.dir' = 's3://b/c'; SET 'execution.checkpointing.interval' = '1 min';\n";
    let query = table("g", GATEWAY) + "SELECT k FROM g;";
    let [below, above] = halves(&format!("{sql}{query}"));
    let set: Vec<(&str, &str)> = below.config.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    let expected = [
        ("execution.checkpointing.interval", "1 min"),
        ("execution.checkpointing.tolerable-failed-checkpoints", "2147483647"),
        ("state.checkpoints.num-retained", "3"),
    ];
    assert_eq!(set, expected);
    assert_eq!(above.config.len(), 4);
    for key in ["state.checkpoints.num-retained", "execution.checkpointing.num-retained"] {
        let [below, _] = halves(&format!("SET '{key}' = '7'; {query}"));
        let retained: Vec<_> = below.config.iter().filter(|(key, _)| key.ends_with("num-retained")).collect();
        assert_eq!(retained, [(&key.to_string(), &"7".to_string())]);
    }
}

#[test]
fn site_has_one_subtask_unless_sql_sets_more() {
    let query = table("g", GATEWAY) + &written("o", GATEWAY) + "INSERT INTO o SELECT k, v FROM g; SELECT k FROM g;";
    let widths = |set: &str, overrides: BTreeMap<_, _>| {
        [PLACES[0], PLACES[4]].map(|(here, site, _)| {
            let cut = JobPartSpec {
                job: "j".into(),
                tiers: TIERS.into(),
                here,
                site: site.into(),
                labels: BTreeMap::new(),
                slices: false,
                continued: BTreeMap::new(),
                columns: BTreeMap::new(),
            };
            let options = PlanOptions {
                name: "t".into(),
                parallelism: Some(6),
                overrides: overrides.clone(),
                cut: Some(cut),
                ..PlanOptions::default()
            };
            let plan = plan_part(&format!("{set}{query}"), &BTreeMap::new(), options, &NoModels).expect("a plan").plan;
            let operators = plan.operators.iter().filter(|op| op.kind.name() != "Calc");
            operators.map(|op| (op.id, op.name.clone(), op.parallelism)).collect::<Vec<_>>()
        })
    };
    let [below, above] = widths("", BTreeMap::new());
    assert!(below.iter().all(|(_, _, subtasks)| *subtasks == 1), "{below:?}");
    assert!(above.iter().all(|(_, _, subtasks)| *subtasks == 1), "one stream, and standard output: {above:?}");
    let [below, _] = widths("SET 'parallelism.default' = '3';", BTreeMap::new());
    assert!(
        below.iter().all(|(_, name, subtasks)| *subtasks == if name.contains(" to ") { 1 } else { 3 }),
        "{below:?}"
    );
    // An operator's parallelism override applies only in the tier that runs the operator.
    let source = below[0].0;
    let [below, _] = widths("", BTreeMap::from([(source, 2)]));
    assert_eq!((below[0].1.as_str(), below[0].2), ("Source(g)", 2));
}

/// Each case has the SQL (tables and statement), then the expected message, hint and line of the error.
#[test]
fn indivisible_jobs_are_refused_with_position() {
    let over = |query: &str, g: &str, o: &str| format!("{}{}INSERT INTO o {query};", table("g", g), written("o", o));
    let processing = sums("g").replace("DESCRIPTOR(ts)", "DESCRIPTOR(p)");
    let changelog = table("g", GATEWAY).replace("'json'", "'debezium-json'").replace(", WATERMARK FOR ts AS ts", "");
    let cases = [
        (
            over("SELECT k, v FROM g", "", GATEWAY),
            "table `o` is at tier gateway, and table `g` is at tier cloud",
            "a table at tier cloud",
            2,
        ),
        (
            over(&sums("g"), GATEWAY, GATEWAY),
            "the GROUP BY over all sites runs at tier cloud: rows cannot be sent to a lower tier",
            "'site.key' = 'column'",
            2,
        ),
        (
            over("SELECT k, SUM(v) FROM g GROUP BY k", GATEWAY, GATEWAY),
            "a GROUP BY without a window runs at tier cloud",
            "'site.key' = 'column'",
            2,
        ),
        (
            over("SELECT k, v FROM g", GATEWAY, PLANT_A),
            "is at sites plant=a of tier gateway, but receives rows from all sites",
            "'site.selector'",
            2,
        ),
        (over(&processing, GATEWAY, ""), "a window on processing time runs at tier cloud", "a WATERMARK", 3),
        (
            format!("{changelog}{}INSERT INTO o SELECT k, v FROM g;", written("o", "")),
            "table `g` updates rows, but only final (insert-only) rows can be sent from tier gateway to tier cloud",
            "results to a table at tier gateway",
            1,
        ),
        (over("SELECT k, v FROM g", ", 'site.key' = 'kk'", ""), "column `kk` does not exist", "did you mean `k`?", 1),
        (
            over("SELECT k, v FROM g", ", 'site.key' = 'device'", ""),
            "column `device` does not exist",
            "there are: `v`, `spare`, `k`, `p`, `ts`",
            1,
        ),
    ];
    for (sql, message, accepted, line) in cases {
        for place in PLACES {
            let error = part_of(&sql, &TIERS, place).map(|planned| text(&planned.plan)).expect_err(&sql);
            let hint = error.hint.clone().unwrap_or_default();
            assert!(error.message.contains(message) && hint.contains(accepted), "{error}\nnot: {message}; {accepted}");
            assert!(error.line == line && error.column > 0, "{error}");
        }
    }
    // A processing-time window is accepted if it groups by the `'site.key'` column, because it then runs at the site
    // that reads the rows.
    halves(&over(&processing, KEYED, ""));

    let local_totals = over("SELECT k, SUM(v) FROM g GROUP BY k", KEYED, GATEWAY);
    let at_site = part_of(&local_totals, &TIERS, PLACES[0]).expect("it groups by the site's key");
    assert!(text(&at_site.plan).contains("GroupAggregate(by=[k]"));
}
