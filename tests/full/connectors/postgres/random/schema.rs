//! Draws a PostgreSQL schema from a seed, and writes the SQL of its tables, of its writers and of a job that copies it.

use crate::full::connectors::postgres::{AT_LEAST_ONCE, ONCE, table};
use ef_tests::servers::postgres::PostgresDatabase;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};

/// A type in PostgreSQL, the type that it is declared as, and SQL for its value in row `n`.
const TYPES: &[(&str, &str, &str)] = &[
    ("boolean", "BOOLEAN", "n % 2 = 0"),
    ("smallint", "SMALLINT", "n * 997 % 65536 - 32768"),
    ("bigint", "BIGINT", "9223372036854775807 - n"),
    ("positive", "INT", "n + 1"),
    ("real", "FLOAT", "(ARRAY['NaN', '-0', '1e-40', n / 7.0]::real[])[n % 4 + 1]"),
    ("double precision", "DOUBLE", "(ARRAY['-Infinity', '5e-324', n / 7.0, exp(n % 700)]::float8[])[n % 4 + 1]"),
    ("numeric(38,10)", "DECIMAL(38, 10)", "n::numeric ^ 4 / -7"),
    ("numeric", "DECIMAL(20, 3)", "round(n / 8.0, 3)"),
    ("numeric", "STRING", "(ARRAY['NaN', 1e-50, n / 7.0]::numeric[])[n % 3 + 1]"),
    ("text", "STRING", r#"(ARRAY['', '\N', '\.', E'a\tb\r\n', '"''; --', '🐘', ' ' || n || ' '])[n % 7 + 1]"#),
    ("varchar(12)", "STRING", "n || ' '"),
    ("uuid", "STRING", "md5(n::text)::uuid"),
    ("inet", "STRING", "(ARRAY['10.0.0.1', '10.0.0.1/8', '::1']::inet[])[n % 3 + 1]"),
    ("interval", "STRING", "n * interval '1 month -3 days 0.000001 s'"),
    ("mood", "STRING", "(enum_range(NULL::mood))[n % 2 + 1]"),
    ("bit(5)", "STRING", "n::bit(5)"),
    ("money", "STRING", "(n / 4.0)::money"),
    ("int4range", "STRING", "int4range(0, n % 3)"),
    ("json", "STRING", r#"(E'{"b": 1,\n "a": [' || n || '.0]}')::json"#),
    ("jsonb", "MAP<STRING, BIGINT>", r#"jsonb_build_object('k"' || n, n, '', NULL)"#),
    ("jsonb", "ROW<a INT, b STRING>", r"jsonb_build_object('a', n, 'b', E'\\\n')"),
    ("bytea", "BYTES", "decode(repeat(md5(n::text), n % 6), 'hex')"),
    ("date", "DATE", "date '0001-01-01' + n * 7919 % 3652058"),
    ("time(3)", "TIME(3)", "time '23:59:59.999' - n * interval '1.001 s'"),
    (
        "timestamp",
        "TIMESTAMP(6)",
        "timestamp '1969-12-31 23:59:59.999999' + (n % 200 - 100) * interval '1000.000001 s'",
    ),
    ("timestamptz", "TIMESTAMP_LTZ(6)", "timestamptz '1880-03-29 00:30Z' + n % 300 * interval '1 year 0.000001 s'"),
    ("integer[]", "ARRAY<ARRAY<INT>>", "ARRAY[[n, NULL], [0, -n]]"),
    ("text[]", "ARRAY<STRING>", r#"(ARRAY['NULL', NULL, '', '{"\,}'])[1:n % 5]"#),
    ("inet[]", "ARRAY<STRING>", "ARRAY[inet '10.0.0.0' + n, NULL]"),
    ("jsonb[]", "ARRAY<STRING>", "ARRAY[to_jsonb(n::text), 'null']"),
    ("bytea[]", "ARRAY<BYTES>", "ARRAY[decode(repeat(md5(n::text), n % 6), 'hex'), NULL]"),
    ("numeric[]", "ARRAY<DECIMAL(12, 1)>", "ARRAY[round(n / 2.0, 1), NULL]"),
    ("timestamptz[]", "ARRAY<TIMESTAMP_LTZ(6)>", "ARRAY[timestamptz '2026-10-25 00:30Z' + n * interval '1.000001 s']"),
];

/// The sinks refuse the rows for which this is true.
pub const REFUSED: &str = "n % 37 = 5";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Key {
    Serial,
    Identity,
    TimeAndSerial,
    DeviceAndTime,
    Uuid,
    Absent,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Relation {
    Table,
    View,
    Partitioned,
    ViewOfPartitions,
    MaterializedView,
}

/// A source table `src` and three sink tables: `appended` and `upserted` have its rows, and `counted` has an aggregate
/// whose rows come and go.
#[derive(Debug)]
pub struct RandomSchema {
    pub is_followed: bool,
    key: Key,
    relation: Relation,
    /// The indices into `TYPES` of the columns `c0`, `c1`, …, each with whether the sinks store it as `text`.
    columns: Vec<(usize, bool)>,
}

impl RandomSchema {
    pub fn draw(rng: &mut SmallRng) -> RandomSchema {
        let is_followed = rng.random_bool(0.7);
        let keys = [Key::Serial, Key::Identity, Key::TimeAndSerial, Key::DeviceAndTime, Key::Uuid, Key::Absent];
        let relations = [
            Relation::Table,
            Relation::View,
            Relation::Partitioned,
            Relation::ViewOfPartitions,
            Relation::MaterializedView,
        ];
        // Only the first four of each can be followed.
        let key = keys[rng.random_range(0..if is_followed { 4 } else { keys.len() })];
        let relation = relations[rng.random_range(0..if is_followed { 4 } else { relations.len() })];
        let count = rng.random_range(2..12);
        let column = |_| {
            let ty = rng.random_range(0..TYPES.len());
            // A STRING can be read from a `numeric`, but not written to one.
            (ty, TYPES[ty].1 == "STRING" && (rng.random() || TYPES[ty].0 == "numeric"))
        };
        RandomSchema { is_followed, key, relation, columns: (0..count).map(column).collect() }
    }

    /// The definitions of the key's columns in PostgreSQL and in EdgeFlow, and their names.
    fn key_columns(&self) -> [&'static str; 3] {
        match self.key {
            Key::Serial => ["id bigserial,", "id BIGINT,", "id"],
            Key::Identity => ["id int GENERATED ALWAYS AS IDENTITY,", "id INT,", "id"],
            // The time of the transaction's start is out of order.
            Key::TimeAndSerial => {
                ["ts timestamptz DEFAULT now(), id serial,", "ts TIMESTAMP_LTZ(6), id INT,", "ts, id"]
            }
            Key::DeviceAndTime => [
                "device text DEFAULT md5(random()::text), ts timestamptz DEFAULT clock_timestamp(),",
                "device STRING, ts TIMESTAMP_LTZ(6),",
                "device, ts",
            ],
            Key::Uuid => ["id uuid DEFAULT gen_random_uuid(),", "id STRING,", "id"],
            Key::Absent => ["", "", ""],
        }
    }

    fn each(&self, item: impl Fn(String, (&str, &str, &str), bool) -> String) -> Vec<String> {
        self.columns
            .iter()
            .enumerate()
            .map(|(at, (ty, as_text))| item(format!("c{at}"), TYPES[*ty], *as_text))
            .collect()
    }

    /// Creates the tables, and the rows numbered below `rows`.
    pub fn create(&self, rows: u32, rng: &mut SmallRng) -> String {
        let [key_columns, _, key] = self.key_columns();
        let columns = self.each(|name, ty, _| format!("{name} {}", ty.0)).join(", ");
        let constraint = if key.is_empty() { String::new() } else { format!(", PRIMARY KEY ({key})") };
        let mut sql = format!(
            "CREATE TYPE mood AS ENUM ('sad', 'it''s ok'); CREATE DOMAIN positive AS int CHECK (VALUE > 0);
             CREATE TABLE base ({key_columns} n int NOT NULL, {columns}{constraint})"
        );
        if matches!(self.relation, Relation::Partitioned | Relation::ViewOfPartitions) {
            sql += &format!(" PARTITION BY HASH ({})", if key.is_empty() { "n" } else { key });
            for part in 0..3 {
                sql += &format!(
                    "; CREATE TABLE part{part} PARTITION OF base FOR VALUES WITH (MODULUS 3, REMAINDER {part})"
                );
            }
        }
        sql += &format!("; {};", self.insert(0..rows));
        sql += match self.relation {
            Relation::Table | Relation::Partitioned => {
                "ALTER TABLE base RENAME TO src; CREATE VIEW base AS SELECT * FROM src;"
            }
            Relation::View | Relation::ViewOfPartitions => "CREATE VIEW src AS SELECT * FROM base;",
            Relation::MaterializedView => "CREATE MATERIALIZED VIEW src AS SELECT * FROM base;",
        };
        for (name, constraint) in [("appended", ""), ("upserted", "PRIMARY KEY")] {
            let mut columns = self.each(|name, ty, as_text| format!("{name} {}", if as_text { "text" } else { ty.0 }));
            columns.push(format!("n int {constraint} CHECK (NOT {REFUSED})"));
            columns.shuffle(rng);
            sql += &format!("CREATE TABLE {name} ({});", columns.join(", "));
        }
        sql + "CREATE TABLE counted (g int PRIMARY KEY, total bigint, highest int)"
    }

    /// Inserts the rows with these numbers. About one value in eleven is NULL.
    pub fn insert(&self, rows: std::ops::Range<u32>) -> String {
        let names = self.each(|name, _, _| name).join(", ");
        let values = self.each(|name, ty, _| format!("CASE WHEN hashtext('{name}' || n) % 11 <> 0 THEN {} END", ty.2));
        let numbers = format!("generate_series({}, {} - 1) n", rows.start, rows.end);
        format!("INSERT INTO base (n, {names}) SELECT n, {} FROM {numbers}", values.join(", "))
    }

    /// A job that copies the rows numbered below `rows`. Each call declares the columns in another order.
    pub fn job(&self, postgres: &PostgresDatabase, rows: u32, rng: &mut SmallRng) -> String {
        let mut shuffled = || {
            let mut columns = self.each(|name, ty, _| format!("{name} {}", ty.1));
            columns.push("n INT".into());
            columns.shuffle(rng);
            let names: Vec<&str> = columns.iter().filter_map(|column| column.split(' ').next()).collect();
            (columns.join(", "), names.join(", "))
        };
        let [(source, _), (appended, appended_names), (upserted, upserted_names)] =
            [shuffled(), shuffled(), shuffled()];
        let [_, key_columns, key] = self.key_columns();
        let key = if key.is_empty() { String::new() } else { format!(", PRIMARY KEY ({key}) NOT ENFORCED") };
        let mut size = || *[3, 40, 5000].choose(rng).expect("not empty");
        let follows = if self.is_followed { ", 'scan.interval' = '20 ms'" } else { "" };
        let scan = format!(", 'scan.fetch-size' = '{}'{follows}", size());
        let batches = format!(", 'sink.buffer-flush.max-rows' = '{}'", size());
        [
            table(postgres, "src", &format!("{key_columns} {source}{key}"), &scan),
            table(postgres, "appended", &appended, &format!("{batches}{ONCE}, 'error.table' = 'errors'")),
            table(
                postgres,
                "upserted",
                &format!("{upserted}, PRIMARY KEY (n) NOT ENFORCED"),
                &format!("{batches}{AT_LEAST_ONCE}, 'sink.on-client-error' = 'drop'"),
            ),
            table(postgres, "counted", "g INT, total BIGINT, highest INT, PRIMARY KEY (g) NOT ENFORCED", ONCE),
            format!(
                "CREATE TABLE errors (raw STRING) WITH ('connector' = 'filesystem', 'path' = 'errors', 'format' = 'json');
                 INSERT INTO appended SELECT {appended_names} FROM src WHERE n < {rows};
                 INSERT INTO upserted SELECT {upserted_names} FROM src WHERE n < {rows};
                 INSERT INTO counted SELECT MOD(n, 7), COUNT(*), MAX(n) FROM src WHERE n < {rows}
                   GROUP BY MOD(n, 7) HAVING MOD(COUNT(*), 3) <> 0;"
            ),
        ]
        .concat()
    }

    /// A query for the first rows that a sink lacks or should not have, compared as `psql` shows them.
    pub fn differences(&self, rows: u32) -> String {
        let shown = self.each(|name, _, _| format!("num_nulls({name}), format('%s', {name})")).join(", ");
        let copied = format!("SELECT ROW(n, {shown})::text FROM src WHERE n < {rows} AND NOT {REFUSED}");
        let counts = format!(
            "SELECT ROW(n % 7, count(*), max(n))::text FROM src WHERE n < {rows} GROUP BY n % 7 HAVING count(*) % 3 <> 0"
        );
        let compare = |sink: &str, expected: &str, columns: &str| {
            let found = format!("SELECT ROW({columns})::text FROM {sink}");
            format!(
                "(SELECT '{sink} lacks', * FROM ({expected} EXCEPT ALL {found}) d ORDER BY 2 LIMIT 3) UNION ALL
                 (SELECT '{sink} has', * FROM ({found} EXCEPT ALL {expected}) d ORDER BY 2 LIMIT 3)"
            )
        };
        let all = format!("n, {shown}");
        [
            compare("appended", &copied, &all),
            compare("upserted", &copied, &all),
            compare("counted", &counts, "g, total, highest"),
        ]
        .join(" UNION ALL ")
    }
}
