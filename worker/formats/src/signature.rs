//! Recognizes binary files that were given to a text format, so that the error names them.

const JPEG: &[u8] = b"\xff\xd8\xff";
const PNG: &[u8] = b"\x89PNG\r\n";
const IMAGE: &str = "the file is an image, which has no lines; use 'format' = 'image'";

const SIGNATURES: [(&[u8], &str); 6] = [
    (JPEG, IMAGE),
    (PNG, IMAGE),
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

/// The error message for a file that is an image.
pub(super) fn image_file(head: &[u8]) -> Option<&'static str> {
    (head.starts_with(JPEG) || head.starts_with(PNG)).then_some(IMAGE)
}
