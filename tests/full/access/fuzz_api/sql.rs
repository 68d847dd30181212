//! Generates SQL that strains the planner: deep, wide and exponentially expanding statements, and damaged valid ones.
//! A template's `@` stands for the previous level, and its `#` for a running number.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

pub const TABLES: &str =
    "CREATE TABLE t (a INT, b INT, s STRING, r ARRAY<INT>, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
WITH ('connector' = 'filesystem', 'path' = 't', 'format' = 'json');
CREATE TABLE o (a INT) WITH ('connector' = 'blackhole');\n";

/// The generated SQL stays below the coordinator's limit of 256 KiB, so that the planner gets to see it.
const BYTES_MAX: usize = 200_000;

fn nested(template: &str, first: &str, levels: usize) -> String {
    let (before, after) = template.split_once('@').expect("the template has a place for the previous level");
    format!("{}{first}{}", before.repeat(levels), after.repeat(levels))
}

fn list(template: &str, count: usize, separator: &str) -> String {
    (0..count).map(|i| template.replace('#', &i.to_string())).collect::<Vec<_>>().join(separator)
}

/// A chain of WITH queries or views, each of which reads the one before it, and a last query over them.
fn layered(as_views: bool, templates: &[&str], last: &str) -> String {
    let queries = templates.iter().enumerate().map(|(i, template)| template.replace('@', &format!("v{i}")));
    let named = ["SELECT a, s FROM t".to_string()].into_iter().chain(queries).enumerate();
    let last = last.replace('@', &format!("v{}", templates.len()));
    match as_views {
        true => named.map(|(i, query)| format!("CREATE VIEW v{i} AS {query};\n")).collect::<String>() + &last,
        false => {
            let named: Vec<String> = named.map(|(i, query)| format!("v{i} AS ({query})")).collect();
            format!("WITH {} {last}", named.join(", "))
        }
    }
}

fn select(expression: String) -> String {
    format!("SELECT {expression} FROM t")
}

/// Suffixes that each put an expression one level deeper.
const SUFFIXES: &[&str] = &[
    "[1]",
    ".a",
    "[1].a",
    " + a",
    " + t.end",
    " + on",
    " IS NULL",
    " IS DISTINCT FROM a",
    " IS JSON",
    " AT TIME ZONE s",
    " ILIKE s",
    " RLIKE s",
    " SIMILAR TO s",
    " XOR a",
    " OVERLAPS a",
    " IN (1)",
    " BETWEEN SYMMETRIC 1 AND 2",
];

/// Expressions that repeat their argument, or only wrap it.
const WRAPPERS: &[&str] = &[
    "COALESCE(@, 1)",
    "NULLIF(@, 1)",
    "CASE @ WHEN 1 THEN 2 WHEN 2 THEN 3 ELSE 4 END",
    "IF(@ BETWEEN 1 AND 3, 1, 2)",
    "IF(b NOT IN (5, 6) OR @ NOT IN (1, 2, 3), 1, 2)",
    "RANK() OVER (ORDER BY @)",
    "LISTAGG(@)",
    "STDDEV(@)",
    "PERCENTILE(@, 0.5)",
    "(SELECT @ FROM t)",
    "ARRAY[@][1]",
    "CAST(@ AS INT)",
    "- @",
    "INTERVAL @",
];

/// Queries over the previous level that double the plan, a type or a condition.
const DOUBLING: &[&str] = &[
    "SELECT a FROM @ UNION ALL SELECT a FROM @",
    "SELECT a FROM @ EXCEPT ALL SELECT a FROM @",
    "SELECT x.a FROM @ x JOIN @ y ON x.a = y.a",
    "SELECT a FROM @ WHERE a IN (SELECT a FROM @)",
    "SELECT a FROM @ GROUP BY ROLLUP(a)",
    "SELECT * FROM @ x, @ y",
    DOUBLED_COLUMN,
    "SELECT ROW(a, a) AS a FROM @",
];

/// Doubles a condition on `a` that is pushed below it. The planner leaves such a condition above.
const DOUBLED_COLUMN: &str = "SELECT a + a AS a FROM @";

/// Statements that must be rejected: one for each way to make the planner's work explode.
pub fn oversized() -> Vec<String> {
    let with =
        |template: &str, levels: usize| layered(false, &vec![template; levels], "SELECT a FROM @ WHERE a IS NULL");
    let pattern = |body: String| {
        format!("SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES x.a AS a PATTERN ({body}) DEFINE x AS a > 0)")
    };
    let mut all: Vec<String> =
        SUFFIXES.iter().map(|suffix| select(format!("r{}", suffix.repeat(36_000 / suffix.len())))).collect();
    all.extend(DOUBLING.iter().filter(|template| **template != DOUBLED_COLUMN).map(|template| with(template, 40)));
    all.extend(
        ["RANK() OVER (ORDER BY @)", "LISTAGG(@)", "STDDEV(@)", "(SELECT @ FROM t)"]
            .map(|it| select(nested(it, "a", 22))),
    );
    all.extend([
        layered(true, &[DOUBLING[0]; 40], "SELECT a FROM @"),
        with("SELECT ARRAY[a] AS a FROM @", 300),
        with(&format!("SELECT a{} AS a FROM @", " + 1".repeat(200)), 100),
        layered(false, &[DOUBLING[0]; 10], "SELECT a FROM @").replacen(
            "FROM t",
            &format!("FROM t WHERE a IN ({})", list("#", 5_000, ", ")),
            1,
        ),
        layered(true, &[DOUBLING[0]; 8], &list("INSERT INTO o SELECT a FROM @ WHERE a > #", 2_000, ";\n")),
        nested("SELECT a FROM (@) GROUP BY CUBE(a, a, a, a, a, a)", "SELECT a FROM t", 6),
        nested("SELECT a FROM t WHERE a IN (@)", "SELECT a FROM t", 22),
        format!("SELECT a FROM t GROUP BY ROLLUP({})", list("a", 20_000, ", ")),
        format!("SELECT a FROM {}", nested("((SELECT a FROM @) x JOIN t ON TRUE)", "t", 22)),
        format!("SELECT a FROM t{}", " MINUS SELECT a FROM t".repeat(8_000)),
        format!("SELECT a FROM t{}", " PIVOT(SUM(a) FOR b IN (1))".repeat(6_000)),
        format!(
            "SELECT {} FROM t WINDOW w AS (PARTITION BY {} ORDER BY ts)",
            list("SUM(a) OVER w", 2_000, ", "),
            list("a + #", 2_000, ", ")
        ),
        "SELECT SUM(a) OVER w FROM t WINDOW w AS (ORDER BY SUM(a) OVER w)".into(),
        format!("SELECT a IN ({}) AS x FROM t GROUP BY {}", list("#", 5_000, ", "), list("x", 5_000, ", ")),
        format!("SELECT a FROM t WHERE ({0}) = ({0})", list("a", 20_000, ", ")),
        format!("SELECT a FROM t WHERE ({}) IN (SELECT * FROM t)", list("a", 20_000, ", ")),
        format!("SELECT a FROM t WHERE a NOT IN (1) OR a NOT IN ({})", list("#", 20_000, ", ")),
        format!("CREATE TABLE u (c INT{}) WITH ('connector' = 'datagen'); SELECT c FROM u", " ARRAY".repeat(30_000)),
        format!(
            "CREATE TABLE u (c {}) WITH ('connector' = 'datagen'); SELECT c FROM u",
            nested("ARRAY<@>", "INT", 400)
        ),
        select(nested("INTERVAL @", "'1' DAY", 20_000)),
        select(nested(&format!("(@{})", " + a".repeat(400)), "a", 24)),
        select(nested(&format!("a + (@){}", " + a".repeat(400)), "a", 20)),
        pattern(format!("x{}", "{1}".repeat(50_000))),
        select(format!("a IN ({}){}", list("#", 20_000, ", "), " IS JSON".repeat(400))),
        select(list("a + #", 15_000, ", ")),
        select(format!("a IN ({})", list("b + #", 15_000, ", "))),
        select(format!("CASE {} END", list("WHEN a = # THEN 1", 8_000, " "))),
        format!("CREATE TABLE u ({}) WITH ('connector' = 'datagen'); SELECT * FROM u", list("c# INT", 15_000, ", ")),
        format!("SELECT 1 FROM t {}", list("JOIN t x# ON x#.a = t.a", 400, " ")),
        list(&format!("({})", list("SELECT a FROM t", 80, " UNION ALL ")), 80, " UNION ALL "),
        list("INSERT INTO o SELECT a FROM t", 5_000, ";"),
    ]);
    all
}

/// Valid statements whose constants or conditions could explode in the optimizer.
pub fn explosive_but_valid() -> Vec<String> {
    vec![
        select(nested("REPLACE(@, 'a', 'aaaaaaaaaa')", "'a'", 12)),
        layered(false, &["SELECT s || s AS s FROM @"; 40], "SELECT s FROM @"),
        layered(false, &[DOUBLED_COLUMN; 40], "SELECT a FROM @"),
        layered(false, &[DOUBLED_COLUMN; 40], "SELECT a FROM @ WHERE a IS NULL"),
        layered(false, &["SELECT a / CHAR_LENGTH(s) AS a, s FROM @"; 300], "SELECT a FROM @"),
    ]
}

/// A statement that mixes the ways to grow, at a size that is either harmless or far too large.
pub fn grown(rng: &mut SmallRng) -> String {
    let levels = *[1, 2, 4, 30, 45, 600, 5_000].choose(rng).expect("not empty");
    let shape = rng.random_range(0..3);
    let pool = [SUFFIXES, WRAPPERS, DOUBLING][shape];
    let count = rng.random_range(1..4);
    let few: Vec<&str> = pool.sample(rng, count).copied().collect();
    let levels = levels.min(BYTES_MAX / 70);
    let chosen: Vec<&str> = (0..levels).map(|_| *few.choose(rng).expect("not empty")).collect();
    match shape {
        0 => select(format!("r{}", chosen.concat())),
        1 => select(chosen.iter().fold("a".to_string(), |inner, wrapper| nested(wrapper, &inner, 1))),
        _ => layered(rng.random(), &chosen[..levels.min(2_000)], "SELECT * FROM @ WHERE a IS NULL"),
    }
}

/// Tokens at the edges of what the parser and the types accept.
const ODD_TOKENS: &[&str] = &[
    "NULL",
    "*",
    "''",
    "'é😀'",
    "``",
    "()",
    "0",
    "-1",
    "1e999",
    "2147483648",
    "-9223372036854775808",
    "99999999999999999999999999999999999999999",
    "0.00000000000000000000000000000000000000001",
    "'9999999999999'",
    "DISTINCT",
    "OVER ()",
    "ARRAY[]",
    "ROW()",
    "MAP[]",
    "(SELECT 1)",
    "x'0'",
    "?",
    "/*+ x */",
];

/// Splits SQL into words, quoted strings and single other characters. Joining the pieces gives the SQL again.
fn pieces(sql: &str) -> Vec<&str> {
    let (mut pieces, mut rest) = (Vec::new(), sql);
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '\'' => rest[1..].find('\'').map_or(rest.len(), |at| at + 2),
            _ if first.is_alphanumeric() => rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        pieces.push(&rest[..length]);
        rest = &rest[length..];
    }
    pieces
}

/// A valid query in which up to three tokens are replaced, removed, swapped or repeated. `other` supplies new tokens.
pub fn mutated(rng: &mut SmallRng, query: &str, other: &str) -> String {
    let (mut tokens, other) = (pieces(query), pieces(other));
    let is_operand = |token: &str| token.starts_with(|c: char| c == '\'' || c.is_ascii_digit() || c.is_lowercase());
    for _ in 0..rng.random_range(1..=3) {
        // Changing an operand keeps the syntax valid, so that later phases of the planner are reached.
        let operands: Vec<usize> = (0..tokens.len()).filter(|at| is_operand(tokens[*at])).collect();
        let (any, second) = (rng.random_range(0..tokens.len()), rng.random_range(0..tokens.len()));
        let operand = operands.choose(rng).copied().unwrap_or(any);
        match rng.random_range(0..10) {
            0 => tokens[any] = "",
            1 => tokens.swap(any, second),
            2 => tokens[any] = other.choose(rng).expect("not empty"),
            3 => drop(tokens.splice(any..any, tokens[any..(any + 6).min(tokens.len())].to_vec())),
            4..=6 => tokens[operand] = ODD_TOKENS.choose(rng).expect("not empty"),
            _ => tokens[operand] = other.iter().filter(|token| is_operand(token)).nth(second % 4).unwrap_or(&"1"),
        }
    }
    tokens.concat()
}
