//! Infers the columns of JSON objects, in any layout that the decoder reads.

use super::inferred::{COLUMNS_MAX, FormatInference, FormatOptions, InferredFormat, ObservedRows, parse_format};
use super::input::TextInput;
use super::names::is_declarable;
use super::scalars::TableNotation;
use super::shape::{JsonShape, ShapeBuilder};
use crate::error::{Error, Result};
use crate::json::cursor::JsonCursor;
use ef_proto::connector::{ANY_MEMBER, JsonOptions, NonFinitePolicy, TableFormat};

/// The keys that reveal a kind of message, each with a better way to read it.
const ENVELOPES: [(&[&str], &str); 2] = [
    (
        &["after", "op"],
        "these look like Debezium's changes: 'format' = 'debezium-json' applies them to the columns of `after`",
    ),
    (&["bn", "n"], "this looks like SenML: 'json.senml' = 'true' applies its base fields"),
];

/// Infers the columns of `'format' = 'json'`.
pub struct JsonInference {
    given: FormatOptions,
    options: JsonOptions,
    builder: ShapeBuilder,
    root: JsonShape,
    /// Why the first malformed record was skipped.
    first_error: Option<String>,
}

impl JsonInference {
    pub fn new(given: &FormatOptions) -> Result<JsonInference> {
        let TableFormat::Json(options) = parse_format("json", given)? else { unreachable!("the format is JSON") };
        if options.senml || options.records.iter().any(|key| key == ANY_MEMBER) {
            return Err(Error::invalid(
                "columns cannot be inferred with 'json.senml', or with `.*` in 'json.records'; omit the option to see all keys",
            ));
        }

        let builder = ShapeBuilder::default();
        Ok(JsonInference { given: given.clone(), options, builder, root: JsonShape::default(), first_error: None })
    }

    /// Observes the record at the start of `text`, and returns its length. None: it may continue after the text.
    fn observe_record(&mut self, text: &[u8], is_complete: bool) -> Result<Option<usize>> {
        let mut cursor = JsonCursor {
            multiline: true,
            whole: "input",
            non_finite: Some(NonFinitePolicy::Keep),
            ..JsonCursor::new(text)
        };
        let checked = if cursor.peek() == b'{' { cursor.skip(1) } else { Err(cursor.unexpected("a JSON object")) };

        if let Err(error) = checked {
            let is_in_last_line = !text.get(cursor.at..).unwrap_or_default().contains(&b'\n');
            if is_in_last_line && !is_complete {
                return Ok(None);
            }
            self.first_error.get_or_insert(error.reason);
            return Ok(Some(memchr::memchr(b'\n', text).unwrap_or(text.len())));
        }

        cursor.at = 0;
        self.builder.add_value(&mut self.root, &mut cursor, 1).map_err(|error| Error::invalid(error.reason))?;
        Ok(Some(cursor.at))
    }

    /// The members of the rows, after those that they inherit from the objects on the path `'json.records'`.
    fn list_row_members(&self) -> Result<Vec<&(String, JsonShape)>> {
        let mut object = &self.root;
        let mut members: Vec<&(String, JsonShape)> = object.members.iter().collect();

        for key in &self.options.records {
            let missing = || Error::invalid(format!("option 'json.records': the sample has no objects at {key:?}"));
            let rows = object.find_member(key).map(JsonShape::unwrap_arrays);
            object = rows.filter(|rows| !rows.members.is_empty()).ok_or_else(missing)?;

            members.retain(|(name, _)| name != key && object.find_member(name).is_none());
            members.extend(&object.members);
        }
        Ok(members)
    }

    fn suggest_other_options(&self) -> Option<String> {
        let envelope = ENVELOPES.iter().find(|(keys, _)| keys.iter().all(|key| self.root.find_member(key).is_some()));
        if let Some((_, advice)) = envelope {
            return Some((*advice).into());
        }

        let has_rows = |shape: &JsonShape| shape.items.is_some() && !shape.unwrap_arrays().members.is_empty();
        let (key, _) = self.root.members.iter().find(|(_, shape)| has_rows(shape))?;
        let is_word = key.chars().all(|character| character.is_ascii_alphanumeric() || character == '_');
        (is_word && self.options.records.is_empty())
            .then(|| format!("for one row per element of `{key}`, run efctl sample --with 'json.records=$.{key}[*]'"))
    }
}

impl FormatInference for JsonInference {
    fn observe_input(&mut self, input: &mut TextInput<'_>, rows_max: u64) -> Result<ObservedRows> {
        input.read_head(self.options.charset)?;
        let mut rows = 0;
        let mut offset = 0;

        loop {
            // Arrays around the records only group them.
            offset += input.window[offset..].iter().take_while(|byte| b"[], \t\r\n".contains(byte)).count();
            if offset == input.window.len() && input.is_complete {
                return Ok(ObservedRows::All);
            }
            if rows >= rows_max {
                return Ok(ObservedRows::First(rows));
            }

            match self.observe_record(&input.window[offset..], input.is_complete)? {
                Some(length) => {
                    offset += length;
                    rows += 1;
                }
                None => input.advance(std::mem::take(&mut offset))?,
            }
        }
    }

    fn infer_format(&self) -> Result<InferredFormat> {
        if let Some(reason) = self.first_error.as_ref().filter(|_| self.root.members.is_empty()) {
            return Err(Error::invalid(format!(
                "no record is a valid JSON object: {reason}; rows that are arrays need a table with 'json.items'"
            )));
        }

        let members = self.list_row_members()?;
        if members.len() > COLUMNS_MAX {
            return Err(Error::invalid(format!(
                "the objects have more than {COLUMNS_MAX} different keys; 'format' = 'raw' reads them as text"
            )));
        }

        let mut inferred = InferredFormat::new(&self.given);
        let mut scalars = Vec::new();
        self.root.collect_scalars("", &mut scalars);
        let date_order = self.options.spelling.date_order;
        let mut notation = TableNotation { format: "json", date_order, ..TableNotation::default() };
        notation.complete(&scalars, &mut inferred);

        for (key, shape) in members {
            if is_declarable(key) {
                inferred.columns.push(shape.infer_column(key, &notation));
            } else {
                inferred.notes.push(format!("the key {key:?} is not read, because no column can have this name"));
            }
        }

        if self.builder.has_non_finite_numbers {
            inferred.suggest_option("json.nan", "keep");
        }
        inferred.notes.extend(self.suggest_other_options());
        Ok(inferred)
    }
}
