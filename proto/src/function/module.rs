//! User-defined functions: reads the declarations of a WebAssembly module without running it.
//!
//! The custom section `edgeflow` of the module holds a line for each function, in SQL's types:
//!
//! ```text
//! scalar fahrenheit(DOUBLE) RETURNS DOUBLE
//! table words(STRING) RETURNS (word STRING, length INT)
//! aggregate geometric_mean(DOUBLE) RETURNS DOUBLE
//! process episodes(input TABLE(mm_s DOUBLE), quiet INTERVAL) RETURNS (peak DOUBLE) STATE 1
//! ```

use crate::keys::hash_bytes;

/// Maximum size of a WebAssembly module, which is part of the plan and is stored in the coordinators' log.
pub const MODULE_BYTES_MAX: usize = 192 << 10;

/// Name of the WebAssembly custom section that declares a module's functions.
pub const SECTION: &str = "edgeflow";

/// Separates a user-defined function's name from the digest of its WebAssembly module, as in `name@digest`.
const AT: char = '@';

/// Ends the reference of a function that takes arrays. A worker from before arrays would panic on them. It reads this
/// as a part of the digest, so it finds no module, and refuses the plan with an error that quotes the reference.
pub const ARRAY_ARGUMENTS_SUFFIX: &str = "+array-arguments";

/// The kind of a user-defined function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum UdfKind {
    /// A scalar function, which returns one value for each row.
    Scalar,
    /// A table function, which returns any number of rows for each row.
    Table,
    /// An aggregate function, which returns one value for the rows of a group.
    Aggregate,
    /// A process table function, which takes a table and has keyed state and timers.
    Process,
}

/// A user-defined function as its WebAssembly module declares it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UdfDeclaration {
    pub form: UdfKind,
    /// The function's name, which is also the name of its WebAssembly export. An aggregate has several exports, such as
    /// `name_add`.
    pub name: String,
    /// The function's argument types, as written between the parentheses of its declaration.
    pub arguments: String,
    pub result: String,
    /// The function is an aggregate that can retract rows.
    pub retracts: bool,
}

/// Suffixes that are appended to a user-defined aggregate's name to form the names of its WebAssembly exports.
pub const ADD: &str = "_add";
pub const REMOVE: &str = "_remove";
pub const MERGE: &str = "_merge";
pub const RESULT: &str = "_result";

/// Builds the reference by which a plan calls a function: `name@digest`.
pub fn reference(name: &str, digest: &str) -> String {
    format!("{name}{AT}{digest}")
}

/// Splits `name@digest`, by which a plan calls a user-defined function, into the name and the module's digest. `None`
/// for built-in functions.
pub fn of_reference(reference: &str) -> Option<(&str, &str)> {
    reference.strip_suffix(ARRAY_ARGUMENTS_SUFFIX).unwrap_or(reference).split_once(AT)
}

/// A user-defined function's name as shown to users, without the `@digest` of its WebAssembly module.
pub fn shown(reference: &str) -> &str {
    of_reference(reference).map_or(reference, |(name, _)| name)
}

/// The digest that identifies a WebAssembly module in a plan.
pub fn digest(module: &[u8]) -> String {
    format!("{:016x}", hash_bytes(module))
}

/// Name of the WebAssembly custom section that marks a module as a stub, whose functions are native code linked into the binary.
const NATIVE: &str = "edgeflow native";

/// Builds a stub WebAssembly module that only declares native user-defined functions, whose code is linked into the binary.
pub fn native(declarations: &[&str]) -> Vec<u8> {
    let length = |bytes: &[u8], out: &mut Vec<u8>| {
        // Write the WebAssembly section's length as LEB128, padded to three bytes.
        let length = bytes.len() as u32;
        out.extend([length as u8 | 0x80, (length >> 7) as u8 | 0x80, (length >> 14) as u8 & 0x7f]);
        out.extend_from_slice(bytes);
    };

    let mut out = b"\0asm\x01\0\0\0".to_vec();
    for (name, text) in [(SECTION, declarations.join("\n")), (NATIVE, String::new())] {
        let mut content = vec![name.len() as u8];
        content.extend_from_slice(name.as_bytes());
        content.extend_from_slice(text.as_bytes());
        out.push(0);
        length(&content, &mut out);
    }
    out
}

pub fn is_native(module: &[u8]) -> bool {
    module.ends_with(NATIVE.as_bytes())
}

/// Reads the declarations of the functions in a WebAssembly module.
pub fn read(module: &[u8]) -> Result<Vec<UdfDeclaration>, String> {
    if module.len() > MODULE_BYTES_MAX {
        return Err(format!(
            "the WebAssembly module has {} bytes, but the maximum is {MODULE_BYTES_MAX}; build it for \
             size (opt-level = \"s\", lto, strip)",
            module.len()
        ));
    }

    let Some(mut rest) = module.strip_prefix(b"\0asm\x01\0\0\0") else {
        return Err(if module.starts_with(b"\0asm") {
            "the file is a WebAssembly component or a later version; expected: a module of version 1".into()
        } else {
            "not a WebAssembly module".into()
        });
    };

    let mut text = String::new();
    let mut exports = Vec::new();
    while let Some((id, after)) = rest.split_first() {
        rest = after;
        let mut section = taken(&mut rest)?;
        match id {
            0 if taken(&mut section)? == SECTION.as_bytes() => {
                text += std::str::from_utf8(section)
                    .map_err(|_| format!("the WebAssembly module's section `{SECTION}` is not UTF-8"))?;
            }
            7 => {
                for _ in 0..number(&mut section)? {
                    exports.push(String::from_utf8_lossy(taken(&mut section)?).into_owned());
                    let Some((_, after)) = section.split_first() else { return Err(cut_short()) };
                    section = after;
                    number(&mut section)?;
                }
            }
            _ => {}
        }
    }

    let mut declared = Vec::new();
    for line in text.split(['\n', '\0']).map(str::trim).filter(|line| !line.is_empty()) {
        let mut function =
            declaration(line).ok_or_else(|| format!("section `{SECTION}` contains `{line}`; {ACCEPTED}"))?;
        let has = |end: &str| exports.iter().any(|export| export.strip_suffix(end) == Some(&function.name));
        let ends: &[&str] = if function.form == UdfKind::Aggregate { &[ADD, MERGE, RESULT] } else { &[""] };
        if let Some(end) = ends.iter().find(|end| !has(end) && !is_native(module)) {
            return Err(format!(
                "the function `{0}` is declared, but `{0}{end}` is not exported by its WebAssembly module",
                function.name
            ));
        }

        function.retracts = function.form == UdfKind::Aggregate && has(REMOVE);
        if declared.iter().any(|other: &UdfDeclaration| other.name.eq_ignore_ascii_case(&function.name)) {
            return Err(format!("the function `{}` is declared twice", function.name));
        }
        declared.push(function);
    }

    if declared.is_empty() {
        return Err(format!("the module lacks the section `{SECTION}`, which declares its functions"));
    }
    Ok(declared)
}

const ACCEPTED: &str = "accepted: scalar f(DOUBLE) RETURNS DOUBLE, table f(STRING) RETURNS (word STRING), \
                        aggregate f(DOUBLE) RETURNS DOUBLE, process f(input TABLE(v DOUBLE)) RETURNS (n INT) STATE 1";

fn declaration(line: &str) -> Option<UdfDeclaration> {
    let (form, rest) = line.split_once(' ')?;
    let form = match form {
        "scalar" => UdfKind::Scalar,
        "table" => UdfKind::Table,
        "aggregate" => UdfKind::Aggregate,
        "process" => UdfKind::Process,
        _ => return None,
    };

    let (head, result) = rest.split_once(" RETURNS ")?;
    let (name, arguments) = head.split_once('(')?;
    let name = name.trim();
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let arguments = arguments.trim_end().strip_suffix(')')?;
    is_name.then(|| UdfDeclaration {
        form,
        name: name.into(),
        arguments: arguments.trim().into(),
        result: result.trim().into(),
        retracts: false,
    })
}

fn cut_short() -> String {
    "the module is truncated: its WebAssembly code is incomplete".into()
}

/// Reads a length-prefixed byte string.
fn taken<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8], String> {
    let length = number(bytes)? as usize;
    let (taken, rest) = bytes.split_at_checked(length).ok_or_else(cut_short)?;
    *bytes = rest;
    Ok(taken)
}

/// Reads a LEB128 number of at most 32 bits.
fn number(bytes: &mut &[u8]) -> Result<u32, String> {
    let mut value = 0;
    for shift in (0..35).step_by(7) {
        let (byte, rest) = bytes.split_first().ok_or_else(cut_short)?;
        *bytes = rest;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return u32::try_from(value).map_err(|_| "the module contains a length of more than 32 bits".into());
        }
    }
    Err("the module contains a length of more than 32 bits".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn section(id: u8, content: &[u8]) -> Vec<u8> {
        let mut out = vec![id, (content.len() & 0x7f) as u8 | 0x80, (content.len() >> 7) as u8];
        out.extend_from_slice(content);
        out
    }

    fn named(name: &str) -> Vec<u8> {
        let mut out = vec![name.len() as u8];
        out.extend_from_slice(name.as_bytes());
        out
    }

    fn module(text: &str, exports: &[&str]) -> Vec<u8> {
        let mut out = b"\0asm\x01\0\0\0".to_vec();
        let mut list = vec![exports.len() as u8];
        for (i, export) in exports.iter().enumerate() {
            list.extend(named(export));
            list.extend([0, i as u8]);
        }
        out.extend(section(7, &list));
        out.extend(section(0, &[named("name"), b"whatever".to_vec()].concat()));
        out.extend(section(0, &[named(SECTION), text.as_bytes().to_vec()].concat()));
        out
    }

    #[test]
    fn functions_are_those_that_the_section_declares() {
        let text = "scalar f(DOUBLE, STRING) RETURNS DOUBLE\ntable words(STRING) RETURNS (word STRING, length INT)\n\
                    aggregate mean(DOUBLE) RETURNS DOUBLE\n";
        let exports = ["memory", "f", "words", "mean_add", "mean_remove", "mean_merge", "mean_result"];
        let found = read(&module(text, &exports)).unwrap();
        let shown: Vec<_> = found.iter().map(|f| (f.form, f.name.as_str(), f.arguments.as_str(), f.retracts)).collect();
        let expected = [
            (UdfKind::Scalar, "f", "DOUBLE, STRING", false),
            (UdfKind::Table, "words", "STRING", false),
            (UdfKind::Aggregate, "mean", "DOUBLE", true),
        ];
        assert_eq!(shown, expected);
        assert_eq!(found[1].result, "(word STRING, length INT)");
    }

    #[test]
    fn invalid_module_is_refused_with_a_reason() {
        let wrong = [
            (b"(module)".to_vec(), "not a WebAssembly module"),
            (b"\0asm\x0d\0\x01\0".to_vec(), "a WebAssembly component"),
            (module("", &["f"]), "lacks the section `edgeflow`"),
            (module("scalar f(DOUBLE) RETURNS DOUBLE", &["g"]), "`f` is not exported"),
            (module("aggregate f(DOUBLE) RETURNS DOUBLE", &["f_add", "f_merge"]), "`f_result` is not exported"),
            (module("function f(DOUBLE)", &["f"]), "contains `function f(DOUBLE)`; accepted: scalar"),
            (module("scalar f() RETURNS INT\nscalar F() RETURNS INT", &["f", "F"]), "declared twice"),
            (vec![0; MODULE_BYTES_MAX + 1], "build it for size"),
        ];
        for (bytes, expected) in wrong {
            let error = read(&bytes).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn any_prefix_and_any_changed_byte_is_read_or_refused() {
        let whole = module("scalar f(DOUBLE) RETURNS DOUBLE", &["memory", "f"]);
        for end in 0..whole.len() {
            let _ = read(&whole[..end]);
        }
        for at in 0..whole.len() {
            for flip in [1, 0x80, 0xff] {
                let mut changed = whole.clone();
                changed[at] ^= flip;
                let _ = read(&changed);
            }
        }
    }
}
