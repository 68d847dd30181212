//! Recognizes binary files that were given to a text format, so that the error names them.

const SIGNATURES: [(&[u8], &str); 4] = [
    (b"PAR1\x15", "the file is Parquet, not text; use 'format' = 'parquet'"),
    (
        b"PK\x03\x04",
        "the file is a spreadsheet (xlsx, ods) or another ZIP archive, not text; save the sheet as CSV, or unpack it",
    ),
    (b"\xd0\xcf\x11\xe0", "the file is an Excel workbook (xls), not text; save the sheet as CSV"),
    (b"\x1f\x8b\x08", "the file is compressed with gzip; name it *.gz, or set 'compression' = 'gzip'"),
];

/// The error message for a file that begins with these bytes, if it is not text.
pub(super) fn binary_file(head: &[u8]) -> Option<&'static str> {
    SIGNATURES.iter().find(|(signature, _)| head.starts_with(signature)).map(|(_, what)| *what)
}
