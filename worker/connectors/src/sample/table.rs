//! A table that was inferred from a sample, and its `CREATE TABLE` statement.

use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;

/// The options that a statement lists first.
const LEADING_OPTIONS: [&str; 5] = ["connector", "path", "url", "topic", "format"];

/// The declaration of a table that reads the sampled input.
#[derive(Clone, Debug, Default)]
pub struct SampledTable {
    pub name: String,
    pub columns: Vec<SampledColumn>,
    pub watermark: Option<SuggestedWatermark>,
    pub options: BTreeMap<String, String>,
    /// What the user should know about the input, such as lines or columns that the table does not read.
    pub notes: Vec<String>,
    /// The number of rows that the declaration has decoded.
    pub rows: u64,
}

#[derive(Clone, Debug)]
pub struct SampledColumn {
    pub name: String,
    pub ty: DataType,
    /// The key of a METADATA column.
    pub metadata: Option<String>,
    pub comment: Option<String>,
}

#[derive(Clone, Debug)]
pub struct SuggestedWatermark {
    pub column: String,
    pub delay_seconds: u64,
    pub comment: String,
}

impl SampledColumn {
    pub fn new(name: &str, ty: DataType) -> SampledColumn {
        SampledColumn { name: name.into(), ty, metadata: None, comment: None }
    }

    pub fn format_type(&self) -> String {
        format_type(&self.ty)
    }

    fn format_definition(&self) -> String {
        let definition = format!("{} {}", quote_name(&self.name), self.format_type());
        match &self.metadata {
            Some(key) => format!("{definition} METADATA FROM {} VIRTUAL", quote_string(key)),
            None => definition,
        }
    }
}

impl SuggestedWatermark {
    fn format_definition(&self) -> String {
        let column = quote_name(&self.column);
        match self.delay_seconds {
            0 => format!("WATERMARK FOR {column} AS {column}"),
            seconds => format!("WATERMARK FOR {column} AS {column} - INTERVAL '{seconds}' SECOND"),
        }
    }
}

impl SampledTable {
    /// The statement for users: one column per line, with the notes and comments.
    pub fn format_statement(&self) -> String {
        let mut sql: String = self.notes.iter().map(|note| format_comment(note) + "\n").collect();
        sql += &format!("CREATE TABLE {} (\n", quote_name(&self.name));

        let definitions = self.list_definitions();
        for (index, (definition, comment)) in definitions.iter().enumerate() {
            let comma = if index + 1 < definitions.len() { "," } else { "" };
            let comment = comment.map(|comment| format!("  {}", format_comment(comment))).unwrap_or_default();
            sql += &format!("  {definition}{comma}{comment}\n");
        }

        sql + &format!(") WITH (\n  {}\n);\n", self.list_options().join(",\n  "))
    }

    /// The statement on one line, with its semicolon and without comments.
    pub fn format_line(&self) -> String {
        let definitions: Vec<String> = self.list_definitions().into_iter().map(|(definition, _)| definition).collect();
        let options = self.list_options().join(", ");
        format!("CREATE TABLE {} ({}) WITH ({options});", quote_name(&self.name), definitions.join(", "))
    }

    /// The columns that the format decodes.
    pub fn build_schema(&self) -> Schema {
        let decoded = self.columns.iter().filter(|column| column.metadata.is_none());
        Schema::new(decoded.map(|column| Field::new(&column.name, column.ty.clone(), true)).collect())
    }

    fn list_definitions(&self) -> Vec<(String, Option<&str>)> {
        let columns = self.columns.iter().map(|column| (column.format_definition(), column.comment.as_deref()));
        let watermark = self.watermark.iter().map(|it| (it.format_definition(), Some(it.comment.as_str())));
        columns.chain(watermark).collect()
    }

    fn list_options(&self) -> Vec<String> {
        let mut options: Vec<(&String, &String)> = self.options.iter().collect();
        options.sort_by_key(|(key, _)| LEADING_OPTIONS.iter().position(|it| *it == key.as_str()).unwrap_or(usize::MAX));
        options.into_iter().map(|(key, value)| format!("{} = {}", quote_string(key), quote_string(value))).collect()
    }
}

fn format_type(ty: &DataType) -> String {
    match ty {
        DataType::Row(fields) => {
            let fields = fields.iter().map(|field| format!("{} {}", quote_name(&field.name), format_type(&field.ty)));
            format!("ROW<{}>", fields.collect::<Vec<_>>().join(", "))
        }
        DataType::Array(item) => format!("ARRAY<{}>", format_type(item)),
        DataType::Map(key, value) => format!("MAP<{}, {}>", format_type(key), format_type(value)),
        DataType::Time => "TIME(3)".into(),
        scalar => scalar.to_string(),
    }
}

/// A comment may quote the input, which must neither end the comment nor control the terminal.
fn format_comment(text: &str) -> String {
    format!("-- {}", text.replace(char::is_control, " "))
}

fn quote_name(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

fn quote_string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
