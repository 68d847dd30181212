//! Classifies an error of PostgreSQL as temporary, permanent or caused by a row, and builds its message for users.

use tokio_postgres::error::{DbError, SqlState};

/// An error that a PostgreSQL server has returned: its message, and whether it is temporary.
pub struct PostgresServerError {
    /// A retry may succeed.
    pub passes: bool,
    pub text: String,
}

impl PostgresServerError {
    pub fn of(error: &DbError) -> PostgresServerError {
        let mut text = words(error.message(), error.detail(), error.where_(), error.column(), error.code());
        if let Some(hint) = error.hint() {
            text += &format!("; the server's hint: {hint}");
        }
        PostgresServerError { passes: passes(error.code().code()), text }
    }
}

/// Whether the SQLSTATE is temporary, by its class: connection errors, transaction conflicts, lack of resources, or a
/// server that is stopping, starting or now a replica.
fn passes(code: &str) -> bool {
    const CLASSES: [&str; 5] = ["08", "40", "53", "57", "58"];
    const OTHERS: [&str; 3] = ["25006", "25P03", "55P03"];
    CLASSES.iter().any(|class| code.starts_with(class)) && !exceeds_limit(code) || OTHERS.contains(&code)
}

/// Whether the SQLSTATE means that a statement exceeds a configured limit, such as the number of tuples that TimescaleDB
/// decompresses. The same statement would fail again, but a smaller one may succeed.
pub fn exceeds_limit(code: &str) -> bool {
    code == SqlState::CONFIGURATION_LIMIT_EXCEEDED.code()
}

/// Whether the values of a written row can cause this SQLSTATE: invalid data, a violated constraint or check option, a
/// value too large for an index, or an exception that a trigger raises. Missing privileges, tables and columns never are.
pub fn is_caused_by_row(code: &str) -> bool {
    const CLASSES: [&str; 4] = ["21", "22", "23", "44"];
    const MALFORMED_COPY: &str = "22P04";
    code != MALFORMED_COPY && CLASSES.iter().any(|class| code.starts_with(class)) || matches!(code, "54000" | "P0001")
}

/// Whether the SQLSTATE of a cast from a string means that the type has no such value. Some types report a syntax error or
/// an internal error in place of a data exception.
pub fn is_invalid_input(code: &str) -> bool {
    code.starts_with("22") || matches!(code, "42601" | "54000" | "54001" | "XX000")
}

/// Builds the message. The column and the value are in the server's context: `COPY edgeflow_rows, line 3, column v: "x"`.
fn words(message: &str, detail: Option<&str>, context: Option<&str>, column: Option<&str>, code: &SqlState) -> String {
    let mut text = message.to_owned();
    let place = context.and_then(|context| context.lines().next()?.split_once(", column ").map(|(_, place)| place));
    match (place, column) {
        (Some(place), _) => text = format!("column {place}: {text}"),
        (None, Some(column)) if !message.contains(column) => text = format!("column {column}: {text}"),
        _ => {}
    }

    if let Some(detail) = detail {
        text += &format!("; {detail}");
    }

    match code.code() {
        "42P10" => text += "; expected a PRIMARY KEY or UNIQUE constraint on the columns of the table's PRIMARY KEY",
        "28000" => {
            text += "; expected a 'username' that may log in, and an `sslmode` that the server's pg_hba.conf allows"
        }
        "28P01" => text += "; expected the 'username' and 'password' of a role that may log in",
        "42501" => text += "; expected a 'username' with the privileges for this operation",
        _ => {}
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_has_column_value_and_server_text() {
        let plain = SqlState::from_code("22P02");
        let said = words(
            "invalid input syntax for type uuid: \"x\"",
            None,
            Some("COPY edgeflow_rows, line 3, column id: \"x\""),
            None,
            &plain,
        );
        assert_eq!(said, "column id: \"x\": invalid input syntax for type uuid: \"x\"");
        let said =
            words("duplicate key value", Some("Key (id)=(1) already exists."), Some("COPY t, line 1"), None, &plain);
        assert_eq!(said, "duplicate key value; Key (id)=(1) already exists.");
        assert!(words("no", None, None, None, &SqlState::from_code("42P10")).contains("PRIMARY KEY or UNIQUE"));
    }

    #[test]
    fn temporary_errors_are_retried() {
        for code in ["08006", "40001", "40P01", "53300", "57P01", "57P03", "25006", "55P03"] {
            assert!(passes(code), "{code}");
        }
        for code in ["22P02", "23505", "23502", "28P01", "3D000", "42P01", "42501", "53400"] {
            assert!(!passes(code), "{code}");
        }
    }

    #[test]
    fn login_privileges_and_missing_tables_are_never_the_fault_of_a_row() {
        for code in ["22P02", "22021", "23505", "23514", "44000", "54000", "P0001"] {
            assert!(is_caused_by_row(code), "{code}");
        }
        for code in ["28000", "28P01", "42501", "42P01", "42703", "42P10", "3D000", "22P04", "53100", "40P01"] {
            assert!(!is_caused_by_row(code), "{code}");
        }
    }
}
