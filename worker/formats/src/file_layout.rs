//! How the rows of a file are arranged, as detected from its first bytes.

use ef_proto::connector::{CsvOptions, DateOrder, DecimalMark};
use serde::{Deserialize, Serialize};

/// The dialect and column mapping of a CSV file. It is checkpointed if it comes from a header in the middle of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsvLayout {
    pub delimiter: u8,
    /// Number of fields in a row.
    pub fields: usize,
    /// Minimum number of fields in a CSV row: those of the header, without unnamed ones at its end.
    pub least: usize,
    /// For each table column, the index of its CSV field. None: the fields are in the order of the columns.
    pub places: Option<Vec<usize>>,
    pub decimal: Option<DecimalMark>,
    /// Whether the numbers at the start of the file disagree on the decimal separator. Each number must then be
    /// unambiguous by itself.
    pub mixed: bool,
    pub order: Option<DateOrder>,
    /// Whether times are the serial dates of a spreadsheet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_serial_dates: bool,
    /// Whether each delimiter is followed by a space that is not part of the value.
    pub padded: bool,
    /// The header as in the file; empty if there is none.
    pub header: Vec<u8>,
    /// Number of header lines read so far, including lines of units below the names; 0 once the rows have begun.
    pub heading: u8,
}

impl CsvLayout {
    /// The layout that the options specify, before anything is detected.
    pub fn of_options(options: &CsvOptions, columns: usize) -> CsvLayout {
        CsvLayout {
            delimiter: options.delimiter,
            fields: columns,
            least: columns,
            places: None,
            decimal: options.reading.decimal,
            mixed: false,
            order: options.spelling.date_order,
            has_serial_dates: false,
            padded: false,
            header: Vec::new(),
            heading: 0,
        }
    }

    /// The index of the CSV field that holds a table column.
    pub fn place(&self, column: usize) -> usize {
        self.places.as_ref().map_or(column, |places| places[column])
    }

    /// The longest alphanumeric run in the header's column names, used as the search word for further headers in the same file.
    pub fn header_mark(&self) -> Option<Vec<u8>> {
        let names = self.header.split(|b| *b == self.delimiter).enumerate();
        let own = names.filter(|(field, _)| self.places.as_ref().is_none_or(|places| places.contains(field)));
        let runs = own.flat_map(|(_, name)| name.split(|b| !b.is_ascii_alphanumeric()));
        runs.filter(|run| !run.is_empty()).max_by_key(|run| run.len()).map(<[u8]>::to_vec)
    }
}

/// How the rows of a JSON file are arranged, such as one per line or as the items of an array.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum JsonFileLayout {
    #[default]
    Lines,
    /// A sequence of top-level JSON values that may span lines: objects, or arrays that are each read as one value.
    Values,
    /// The file is one JSON array, whose items are the rows.
    Items,
}
