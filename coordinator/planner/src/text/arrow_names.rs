//! Replaces Arrow's type names in DataFusion's messages by those of SQL: `List(Int32)` becomes `ARRAY`.

use ef_proto::plan::reword_generated_names;

/// Rewords the types and literals in a message. Quoted strings and names are the user's, and stay unchanged.
pub fn reword_arrow_names(message: &str) -> String {
    let mut reworded = String::with_capacity(message.len());
    let mut rest = message;

    while let Some(first) = rest.chars().next() {
        let length = match first {
            '\'' | '`' => rest[1..].find(first).map_or(1, |end| end + 2),
            _ => rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len()).max(first.len_utf8()),
        };
        let (token, after) = rest.split_at(length);
        let (parameters, after_parameters) = after.split_at(measure_parentheses(after));

        match name_sql_type(token, parameters) {
            Some(name) => {
                reworded.push_str(&name);
                rest = after_parameters;
            }
            None => {
                reworded.push_str(token);
                rest = after;
            }
        }
    }
    reword_generated_names(&reworded)
}

/// The length of the balanced parentheses with which `text` begins, or 0.
fn measure_parentheses(text: &str) -> usize {
    let mut depth = 0;
    for (index, byte) in text.bytes().enumerate() {
        match byte {
            b'(' => depth += 1,
            _ if depth == 0 => break,
            b')' if depth == 1 => return index + 1,
            b')' => depth -= 1,
            _ => {}
        }
    }
    0
}

fn name_sql_type(arrow_name: &str, parameters: &str) -> Option<String> {
    let name = match (arrow_name, parameters) {
        ("Null", "") => "NULL",
        ("Utf8" | "Utf8View" | "LargeUtf8", "") => "STRING",
        ("Boolean", "") => "BOOLEAN",
        ("Int8", "") => "TINYINT",
        ("Int16", "") => "SMALLINT",
        ("Int32", "") => "INT",
        ("Int64" | "UInt64", "") => "BIGINT",
        ("Float32", "") => "FLOAT",
        ("Float64", "") => "DOUBLE",
        ("Binary", "") => "BYTES",
        ("Date32", "") => "DATE",
        (_, "") => return None,
        ("Time32" | "Time64", _) => "TIME",
        ("Timestamp", "(ms)") => "TIMESTAMP(3)",
        ("Timestamp", "(µs)") => "TIMESTAMP(6)",
        ("Timestamp", "(ns)") => "TIMESTAMP(9)",
        ("Timestamp", _) => "TIMESTAMP_LTZ",
        ("Interval" | "Duration", _) => "INTERVAL",
        ("List", _) => "ARRAY",
        ("Struct", _) => "ROW",
        ("Map", _) => "MAP",
        // With three parameters it is a literal.
        ("Decimal128", _) if parameters.matches(',').count() == 1 => return Some(format!("DECIMAL{parameters}")),
        _ => return None,
    };
    Some(name.into())
}
