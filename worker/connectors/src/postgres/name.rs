//! Table and column names in SQL. They are always quoted, so that a name is never parsed as SQL.

use std::fmt;

/// Quotes an identifier.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes a string literal, in a form that does not depend on the server's settings.
#[cfg(feature = "postgres")]
pub fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// A table name, with its schema if one is given. `Display` quotes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableName {
    pub schema: Option<String>,
    pub table: String,
    /// Whether the user wrote the schema and the table in quotes.
    is_quoted: (bool, bool),
}

impl TableName {
    /// Parses `readings`, `plant.readings` or `"my schema"."my.table"`. Case is preserved.
    pub fn parse(text: &str) -> Option<TableName> {
        let (first, rest) = part(text)?;
        if rest.is_empty() {
            return Some(TableName { schema: None, table: first, is_quoted: (false, text.starts_with('"')) });
        }
        let second = rest.strip_prefix('.')?;
        let (table, rest) = part(second)?;
        let is_quoted = (text.starts_with('"'), second.starts_with('"'));
        rest.is_empty().then_some(TableName { schema: Some(first), table, is_quoted })
    }

    /// The name as PostgreSQL reads it in SQL: in lower case where it has no quotes.
    #[cfg(feature = "postgres")]
    pub fn folded(&self) -> TableName {
        let fold = |name: &str, is_quoted: bool| if is_quoted { name.to_owned() } else { name.to_ascii_lowercase() };
        TableName {
            schema: self.schema.as_ref().map(|schema| fold(schema, self.is_quoted.0)),
            table: fold(&self.table, self.is_quoted.1),
            is_quoted: self.is_quoted,
        }
    }

    /// Another table of the same schema.
    pub fn beside(&self, table: &str) -> TableName {
        TableName { schema: self.schema.clone(), table: table.to_owned(), is_quoted: (self.is_quoted.0, true) }
    }
}

/// Splits off the first identifier, and returns it with the rest.
fn part(text: &str) -> Option<(String, &str)> {
    let Some(mut rest) = text.strip_prefix('"') else {
        let end = text.find('.').unwrap_or(text.len());
        return (end > 0 && !text[..end].contains('"')).then(|| (text[..end].to_owned(), &text[end..]));
    };

    let mut name = String::new();
    loop {
        let end = rest.find('"')?;
        name += &rest[..end];
        rest = &rest[end + 1..];
        match rest.strip_prefix('"') {
            Some(behind) => (name, rest) = (name + "\"", behind),
            None => return (!name.is_empty()).then_some((name, rest)),
        }
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(schema) = &self.schema {
            write!(f, "{}.", quoted(schema))?;
        }
        f.write_str(&quoted(&self.table))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_and_may_hold_anything() {
        for (text, expected) in [
            ("readings", Some("\"readings\"")),
            ("Plant.Readings", Some("\"Plant\".\"Readings\"")),
            ("\"a.b\".\"c\"\"; DROP TABLE d; --\"", Some("\"a.b\".\"c\"\"; DROP TABLE d; --\"")),
            ("my table; --", Some("\"my table; --\"")),
            ("", None),
            ("a.", None),
            ("a.b.c", None),
            ("\"a", None),
            ("\"\"", None),
            ("a\"b", None),
        ] {
            assert_eq!(TableName::parse(text).map(|name| name.to_string()).as_deref(), expected, "{text}");
        }
    }

    #[test]
    #[cfg(feature = "postgres")]
    fn only_names_without_quotes_are_folded() {
        let folded = |text| TableName::parse(text).expect("a name").folded().to_string();
        assert_eq!(folded("Plant.\"Readings\""), "\"plant\".\"Readings\"");
        assert_eq!(folded("\"Plant\".Readings"), "\"Plant\".\"readings\"");
        assert_eq!(literal(r"a\'; --"), r"E'a\\''; --'");
    }
}
