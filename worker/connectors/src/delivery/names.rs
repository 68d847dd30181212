//! Templates for names, such as those of an index or a measurement, that are filled in from each row: `plant-{site}`,
//! `readings-{ts|yyyy-MM}`.

use crate::connector::TableDeclaration;
use crate::expr::pattern::DateTimePattern;
use crate::format::encode::text::PlainTextFormatter;
use crate::format::encode::view::{TypedColumnView, TypedValuesView};
use crate::time::civil::ticks_per_second;
use ef_proto::connector::{OptionError, OptionSpec, TableOptions};
use ef_proto::schema::DataType;

/// A template for a name, such as that of an index, with placeholders for a row's column values: `plant-{site}`.
#[derive(Clone, Debug)]
pub struct NameTemplate(Vec<Piece>);

/// One piece of a name template: literal text, or a placeholder for a column.
#[derive(Clone, Debug)]
enum Piece {
    Text(String),
    Column(usize),
    /// A timestamp column, formatted with the pattern.
    Time(usize, DateTimePattern),
}

impl NameTemplate {
    /// Parses a template. `{…}` holds a column, or a TIMESTAMP column followed by `|` and a DATE_FORMAT pattern.
    pub fn parse(
        opt: &OptionSpec,
        text: &str,
        table: &TableDeclaration<'_>,
        options: &TableOptions,
    ) -> Result<NameTemplate, OptionError> {
        let wrong = |what: String| opt.error(options, format!("option '{}': {what}", opt.name));
        let (mut pieces, mut rest) = (Vec::new(), text);
        while let Some((before, inside)) = rest.split_once('{') {
            let (inside, behind) = inside.split_once('}').ok_or_else(|| wrong(format!("'{text}' has no '}}'")))?;
            let (column, pattern) = match inside.split_once('|') {
                Some((column, pattern)) => (column, Some(pattern)),
                None => (inside, None),
            };
            let at = table.columns.index_of(column);
            let at =
                at.ok_or_else(|| wrong(format!("found '{{{inside}}}', and the table has no column `{column}`")))?;
            pieces.push(Piece::Text(before.to_owned()));
            pieces.push(match (pattern, &table.columns.fields[at].ty) {
                (None, _) => Piece::Column(at),
                (Some(pattern), DataType::Timestamp(_) | DataType::TimestampLtz(_)) => {
                    Piece::Time(at, DateTimePattern::compile(pattern).map_err(wrong)?)
                }
                (Some(_), ty) => {
                    return Err(wrong(format!("column `{column}` is {ty}, expected a TIMESTAMP before '|'")));
                }
            });
            rest = behind;
        }
        pieces.push(Piece::Text(rest.to_owned()));
        Ok(NameTemplate(pieces))
    }

    /// Appends the name for a row. Err: the index of a referenced column that is NULL.
    pub fn write(
        &self,
        texts: &PlainTextFormatter,
        views: &[TypedColumnView<'_>],
        row: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), usize> {
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
                Piece::Column(at) | Piece::Time(at, _) if views[*at].is_null(row) => return Err(*at),
                Piece::Column(at) => texts.write(views, *at, row, out),
                Piece::Time(at, pattern) => {
                    let TypedValuesView::Timestamp(ticks, unit, _) = &views[*at].values else {
                        unreachable!("checked by `parse`")
                    };
                    let second = ticks_per_second(*unit);
                    let nanos = ticks[row].rem_euclid(second) * (1_000_000_000 / second);
                    pattern.format(ticks[row].div_euclid(second), nanos as u32, out);
                }
            }
        }
        Ok(())
    }
}
