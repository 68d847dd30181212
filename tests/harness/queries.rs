//! Generates random queries on which EdgeFlow and DuckDB must agree: over two small tables, with bounded numbers, and
//! with no ordering that depends on ties.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::fmt::Write;

/// Number of string columns in every query's result; unused columns are NULL.
pub const COLUMNS: usize = 6;

const TABLES: [&str; 2] = ["a", "b"];

#[derive(Clone, Copy, PartialEq)]
enum Type {
    Int,
    Text,
}

/// A generated SQL query, whose columns are named `c0`, `c1` and so on.
#[derive(Clone)]
struct Relation {
    sql: String,
    types: Vec<Type>,
}

/// Generates random SQL queries whose results are compared with DuckDB's.
pub struct RandomQueryGenerator {
    rng: SmallRng,
}

/// A row of a table that random queries read: an id, two nullable integers, a nullable string, and a unique time in seconds.
pub type RandomTableRow = (i32, Option<i32>, Option<i32>, Option<&'static str>, i32);

impl RandomQueryGenerator {
    pub fn new(seed: u64) -> RandomQueryGenerator {
        RandomQueryGenerator { rng: SmallRng::seed_from_u64(seed) }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.rng.random_range(0..bound)
    }

    fn one<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len())]
    }

    pub fn rows(&mut self) -> Vec<RandomTableRow> {
        let mut time = 0;
        let rows = self.below(40);
        let row = |id: i32| {
            time += 1 + self.below(5) as i32;
            let k = Some(self.below(6) as i32).filter(|k| *k < 5);
            let x = Some(self.below(14) as i32 - 3).filter(|x| *x < 10);
            let s = self.one(&[Some("red"), Some("green"), Some("blue"), Some(""), None]);
            (id, k, x, s, time)
        };
        (0..rows as i32).map(row).collect()
    }

    /// Generates a query with [`COLUMNS`] string columns.
    pub fn query(&mut self) -> String {
        let depth = 1 + self.below(3);
        let Relation { sql, types } = self.relation(depth);
        let mut columns = String::new();
        for i in 0..COLUMNS {
            let value = if i < types.len() { format!("c{i}") } else { "NULL".into() };
            let _ = write!(columns, ", CAST({value} AS STRING) AS c{i}");
        }
        format!("{} FROM ({sql}) AS q", &columns[2..])
    }

    fn relation(&mut self, depth: usize) -> Relation {
        if depth == 0 {
            let table = self.one(&TABLES);
            return Relation {
                sql: format!("SELECT id AS c0, k AS c1, x AS c2, s AS c3 FROM {table}"),
                types: vec![Type::Int, Type::Int, Type::Int, Type::Text],
            };
        }
        match self.below(10) {
            0 | 1 => self.selected(depth),
            2 | 3 => self.joined(depth),
            4 | 5 => self.grouped(depth),
            6 => self.set(depth),
            7 => self.related(depth),
            8 => self.first_rows(depth),
            _ => self.over(),
        }
    }

    fn selected(&mut self, depth: usize) -> Relation {
        let input = self.relation(depth - 1);
        let count = 1 + self.below(4);
        let types: Vec<Type> = (0..count).map(|_| self.one(&[Type::Int, Type::Int, Type::Text])).collect();
        let columns: Vec<String> = types
            .iter()
            .enumerate()
            .map(|(i, ty)| format!("{} AS c{i}", self.value("r", &input.types, *ty, 2)))
            .collect();
        let condition = self.condition("r", &input.types, 2);
        let distinct = self.one(&["", "", "DISTINCT "]);
        let sql = format!("SELECT {distinct}{} FROM ({}) AS r WHERE {condition}", columns.join(", "), input.sql);
        Relation { sql, types }
    }

    fn joined(&mut self, depth: usize) -> Relation {
        let shallower = self.below(depth);
        let (left, right) = (self.relation(depth - 1), self.relation(shallower));
        let kind = self.one(&["JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]);
        let (l, r) = (self.column("l", &left.types, Type::Int), self.column("r", &right.types, Type::Int));
        let more = match self.below(3) {
            0 => {
                let (l, r) = (self.column("l", &left.types, Type::Int), self.column("r", &right.types, Type::Int));
                format!(" AND {l} {} {r}", self.one(&["<", "<=", "<>"]))
            }
            _ => String::new(),
        };
        let mut types = Vec::new();
        let mut columns = Vec::new();
        for (name, of) in [("l", &left.types), ("r", &right.types)] {
            for (i, ty) in of.iter().enumerate().take(COLUMNS / 2) {
                columns.push(format!("{name}.c{i} AS c{}", types.len()));
                types.push(*ty);
            }
        }
        let columns = columns.join(", ");
        let sql = format!("SELECT {columns} FROM ({}) AS l {kind} ({}) AS r ON {l} = {r}{more}", left.sql, right.sql);
        Relation { sql, types }
    }

    fn grouped(&mut self, depth: usize) -> Relation {
        let input = self.relation(depth - 1);
        let mut types = Vec::new();
        let mut columns = Vec::new();
        let keys = self.below(3);
        for _ in 0..keys {
            let ty = self.one(&[Type::Int, Type::Text]);
            columns.push(self.column("r", &input.types, ty));
            types.push(ty);
        }
        let by = columns.join(", ");
        for _ in 0..1 + self.below(3) {
            let (int, text) = (self.value("r", &input.types, Type::Int, 1), self.column("r", &input.types, Type::Text));
            let filter = match self.below(4) {
                0 => format!(" FILTER (WHERE {})", self.condition("r", &input.types, 1)),
                _ => String::new(),
            };
            let (call, ty) = match self.below(7) {
                0 => ("COUNT(*)".to_string(), Type::Int),
                1 => (format!("COUNT({int})"), Type::Int),
                2 => (format!("COUNT(DISTINCT {int})"), Type::Int),
                3 => (format!("SUM({int})"), Type::Int),
                4 => (format!("MIN({int})"), Type::Int),
                5 => (format!("MAX({int})"), Type::Int),
                _ => (format!("MAX({text})"), Type::Text),
            };
            columns.push(match ty {
                Type::Int => format!("MOD({call}{filter}, 97)"),
                Type::Text => format!("{call}{filter}"),
            });
            types.push(ty);
        }
        let columns: Vec<String> = columns.iter().enumerate().map(|(i, column)| format!("{column} AS c{i}")).collect();
        // Without GROUP BY keys, batch SQL returns a row even for empty input, whereas Flink's changelog starts with
        // the first input row.
        let rest = match keys {
            0 => "HAVING COUNT(*) > 0".to_string(),
            _ if self.below(4) == 0 => format!("GROUP BY {by} HAVING COUNT(*) > 1"),
            _ => format!("GROUP BY {by}"),
        };
        Relation { sql: format!("SELECT {} FROM ({}) AS r {rest}", columns.join(", "), input.sql), types }
    }

    fn set(&mut self, depth: usize) -> Relation {
        let (left, right) = (self.relation(depth - 1), self.relation(depth - 1));
        let types = vec![Type::Int, Type::Text];
        let side = |of: &Relation, generator: &mut RandomQueryGenerator| {
            let (int, text) =
                (generator.column("r", &of.types, Type::Int), generator.column("r", &of.types, Type::Text));
            format!("SELECT {int} AS c0, {text} AS c1 FROM ({}) AS r", of.sql)
        };
        let (l, r) = (side(&left, self), side(&right, self));
        let kind = self.one(&["UNION ALL", "UNION", "INTERSECT", "EXCEPT", "INTERSECT ALL", "EXCEPT ALL"]);
        Relation { sql: format!("SELECT * FROM ({l} {kind} {r}) AS s"), types }
    }

    fn related(&mut self, depth: usize) -> Relation {
        let shallower = self.below(depth);
        let (input, other) = (self.relation(depth - 1), self.relation(shallower));
        let (mine, theirs) = (self.column("r", &input.types, Type::Int), self.column("o", &other.types, Type::Int));
        let not = self.one(&["", "NOT "]);
        let condition = match self.below(2) {
            0 => format!("{not}EXISTS (SELECT 1 FROM ({}) AS o WHERE {theirs} = {mine})", other.sql),
            _ => format!("{mine} {not}IN (SELECT {theirs} FROM ({}) AS o)", other.sql),
        };
        Relation { sql: format!("SELECT * FROM ({}) AS r WHERE {condition}", input.sql), types: input.types }
    }

    /// Generates a Top-N query. It orders by all columns, so rows that tie are equal.
    fn first_rows(&mut self, depth: usize) -> Relation {
        let input = self.relation(depth - 1);
        let key = self.column("r", &input.types, Type::Int);
        let direction = self.one(&["ASC NULLS FIRST", "DESC NULLS LAST"]);
        let order: Vec<String> = (0..input.types.len()).map(|i| format!("r.c{i} {direction}")).collect();
        let columns: Vec<String> = (0..input.types.len()).map(|i| format!("c{i}")).collect();
        let sql = format!(
            "SELECT {} FROM (SELECT r.*, ROW_NUMBER() OVER (PARTITION BY {key} ORDER BY {}) AS place FROM ({}) AS r) AS n
             WHERE place <= {}",
            columns.join(", "),
            order.join(", "),
            input.sql,
            1 + self.below(3)
        );
        Relation { sql, types: input.types }
    }

    fn over(&mut self) -> Relation {
        let table = self.one(&TABLES);
        let frame = self.one(&[
            "ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW",
            "ROWS BETWEEN 2 PRECEDING AND CURRENT ROW",
            "RANGE BETWEEN INTERVAL '7' SECOND PRECEDING AND CURRENT ROW",
        ]);
        let (key, call) =
            (self.one(&["k", "s", "MOD(x, 2)"]), self.one(&["SUM(x)", "COUNT(x)", "MIN(x)", "MAX(x)", "COUNT(*)"]));
        let sql = format!(
            "SELECT id AS c0, {call} OVER (PARTITION BY {key} ORDER BY ts {frame}) AS c1,
             LAG(x, {}) OVER (PARTITION BY {key} ORDER BY ts) AS c2, s AS c3 FROM {table}",
            1 + self.below(2)
        );
        Relation { sql, types: vec![Type::Int, Type::Int, Type::Int, Type::Text] }
    }

    /// Picks a column of type `ty` for a random query, or the closest substitute if there is none.
    fn column(&mut self, of: &str, types: &[Type], ty: Type) -> String {
        let fitting: Vec<usize> = (0..types.len()).filter(|i| types[*i] == ty).collect();
        match (fitting.is_empty(), ty) {
            (false, _) => format!("{of}.c{}", self.one(&fitting)),
            (true, Type::Int) => format!("CHAR_LENGTH({of}.c{})", self.below(types.len())),
            (true, Type::Text) => format!("CAST({of}.c{} AS STRING)", self.below(types.len())),
        }
    }

    fn value(&mut self, of: &str, types: &[Type], ty: Type, depth: usize) -> String {
        if depth == 0 || self.below(3) == 0 {
            return self.column(of, types, ty);
        }
        let mut next = |ty| self.value(of, types, ty, depth - 1);
        match ty {
            Type::Int => {
                let (a, b) = (next(Type::Int), next(Type::Int));
                match self.below(7) {
                    0 => format!("MOD({a} + {b}, 97)"),
                    1 => format!("MOD({a} - {b}, 97)"),
                    2 => format!("MOD({a} * {}, 97)", self.below(5)),
                    3 => format!("ABS({a})"),
                    4 => format!("COALESCE({a}, {b})"),
                    5 => format!("NULLIF({a}, {b})"),
                    _ => format!("CASE WHEN {} THEN {a} ELSE {b} END", self.condition(of, types, depth - 1)),
                }
            }
            Type::Text => {
                let (a, b) = (next(Type::Text), next(Type::Text));
                match self.below(4) {
                    0 => format!("UPPER({a})"),
                    1 => format!("SUBSTRING({a}, 1, {})", 1 + self.below(3)),
                    2 => format!("COALESCE({a}, {b})"),
                    _ => format!("CASE WHEN {} THEN {a} ELSE {b} END", self.condition(of, types, depth - 1)),
                }
            }
        }
    }

    fn condition(&mut self, of: &str, types: &[Type], depth: usize) -> String {
        let (int, text) = (self.value(of, types, Type::Int, 1), self.column(of, types, Type::Text));
        let simple = match self.below(8) {
            0 => format!("{int} {} {}", self.one(&["<", ">=", "=", "<>"]), self.below(8)),
            1 => format!("{int} {} {}", self.one(&["<", "=", "<>"]), self.column(of, types, Type::Int)),
            2 => format!("{int} IS {}NULL", self.one(&["", "NOT "])),
            3 => format!("{int} {}IN ({}, {})", self.one(&["", "NOT "]), self.below(6), self.below(6)),
            4 => format!("{int} {}BETWEEN {} AND {}", self.one(&["", "NOT "]), self.below(4), 3 + self.below(5)),
            5 => format!("{text} {}LIKE '{}'", self.one(&["", "NOT "]), self.one(&["%e%", "r_d", "%", "g%"])),
            6 => format!("{text} {} 'green'", self.one(&["<", ">", "=", "<>"])),
            _ => format!("{text} IS NOT DISTINCT FROM {}", self.one(&["'red'", "NULL"])),
        };
        if depth == 0 {
            return simple;
        }
        match self.below(5) {
            0 => format!("({simple} AND {})", self.condition(of, types, depth - 1)),
            1 => format!("({simple} OR {})", self.condition(of, types, depth - 1)),
            2 => format!("NOT ({simple})"),
            _ => simple,
        }
    }
}
