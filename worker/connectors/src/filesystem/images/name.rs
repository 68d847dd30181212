//! `'file.name'`: the path of a row's image, from a template with column names in braces.

use ef_proto::schema::{DataType, Schema};

/// Linux allows 255 bytes for each part of a path. This leaves space for the suffix of a name that is taken.
const PART_BYTES_MAX: usize = 180;

/// A relative path in which values of columns are inserted.
#[derive(Clone, Debug)]
pub struct FileNameTemplate {
    /// Literal text, each followed by the value of a column, except the last.
    pieces: Vec<(String, Option<usize>)>,
    /// As written in the template, without the dot.
    #[cfg_attr(not(feature = "vision"), expect(dead_code, reason = "without the feature it is only checked"))]
    pub extension: String,
}

impl FileNameTemplate {
    pub fn parse(text: &str, columns: &Schema) -> Result<FileNameTemplate, String> {
        let is_known =
            |extension: &str| ["jpg", "jpeg", "png", "ppm"].contains(&extension.to_ascii_lowercase().as_str());
        let (mut rest, extension) =
            text.rsplit_once('.').filter(|(_, it)| is_known(it)).ok_or("the extension is not one of an image")?;
        if rest.split('/').any(|part| part.is_empty() || part.starts_with('.')) || rest.contains(char::is_control) {
            return Err("a part of the path is empty or begins with a dot".into());
        }

        let mut pieces = Vec::new();
        while let Some((literal, after)) = rest.split_once('{') {
            let (name, after) = after.split_once('}').ok_or("a brace is not closed")?;
            let column = columns
                .index_of(name)
                .filter(|at| columns.fields[*at].ty != DataType::Bytes && !columns.fields[*at].ty.is_nested());
            pieces.push((
                literal.into(),
                Some(column.ok_or_else(|| format!("the table has no column `{name}` with a string, number or time"))?),
            ));
            rest = after;
        }

        pieces.push((rest.into(), None));
        Ok(FileNameTemplate { pieces, extension: extension.into() })
    }

    /// The path for a row, without its extension. A value keeps only letters, digits, `-` and inner dots, so it can neither
    /// leave the directory nor hide the file.
    #[cfg_attr(
        not(any(test, feature = "vision")),
        expect(dead_code, reason = "without the feature it is only checked")
    )]
    pub fn stem(&self, value: impl Fn(usize) -> Option<String>) -> String {
        let mut path = String::new();
        for (literal, column) in &self.pieces {
            path.push_str(literal);
            let Some(column) = column else { continue };
            let text = value(*column).filter(|text| !text.is_empty()).unwrap_or_else(|| "null".into());
            for letter in text.chars().take(PART_BYTES_MAX) {
                let is_first = path.is_empty() || path.ends_with('/');
                let is_kept = letter.is_alphanumeric() || !is_first && matches!(letter, '-' | '.' | '_');
                path.push(if is_kept {
                    letter
                } else if is_first {
                    'x'
                } else {
                    '_'
                });
            }
        }
        path.split('/').map(|part| &part[..part.floor_char_boundary(PART_BYTES_MAX)]).collect::<Vec<_>>().join("/")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::schema::Field;

    fn template(text: &str) -> Result<FileNameTemplate, String> {
        FileNameTemplate::parse(
            text,
            &Schema::new(vec![Field::new("a", DataType::String, true), Field::new("image", DataType::Bytes, true)]),
        )
    }

    #[test]
    fn values_stay_inside_the_directory() {
        let stem = |value: Option<&str>| template("{a}/n-{a}.JPG").expect("valid").stem(|_| value.map(Into::into));
        assert_eq!(stem(Some("Tür 2026-03-14 06:59:00.5")), "Tür_2026-03-14_06_59_00.5/n-Tür_2026-03-14_06_59_00.5");
        assert_eq!(stem(Some("../../etc\0")), "x._.._etc_/n-.._.._etc_");
        assert_eq!((stem(None), stem(Some(""))), ("null/n-null".into(), "null/n-null".into()));
        assert_eq!(stem(Some(&"ä".repeat(999))).len(), 2 * PART_BYTES_MAX + 1);
    }

    #[test]
    fn templates_that_leave_the_directory_are_refused() {
        for text in [
            "/a.jpg",
            "../a.jpg",
            "a/../../b.png",
            "a//b.jpg",
            ".jpg",
            "{a}",
            "a.gif",
            "{b}.jpg",
            "{image}.jpg",
            "{a.jpg",
        ] {
            assert!(template(text).is_err(), "{text}");
        }
    }
}
