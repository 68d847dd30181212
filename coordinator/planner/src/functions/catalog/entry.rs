//! An entry of the function catalog, and the notation of the catalog's tables.

/// A function with its aliases. The fields that only the manual needs are left out of the binaries.
pub struct FunctionEntry {
    /// The forms of the call, such as `TRIM(s), BTRIM(s [, characters])`. Parentheses are not nested.
    pub calls: &'static str,
    /// The name of the generated part of the manual that lists the function.
    #[cfg(test)]
    pub section: &'static str,
    #[cfg(test)]
    pub description: &'static str,
    /// An expression and its result, or nothing.
    #[cfg(test)]
    pub example: &'static [&'static str],
}

impl FunctionEntry {
    pub fn list_names(&self) -> Vec<&'static str> {
        let without_arguments = self.calls.split(['(', ')']).step_by(2);
        without_arguments.flat_map(|names| names.split(',')).map(str::trim).filter(|name| !name.is_empty()).collect()
    }
}

/// Declares entries as `"section" { "calls": "description", "example" => "result"; }`. The example is optional.
macro_rules! functions {
    ($($section:literal { $($calls:literal : $description:literal $(, $example:literal => $result:literal)?;)* })*) => {
        &[$($(FunctionEntry {
            calls: $calls,
            #[cfg(test)]
            section: $section,
            #[cfg(test)]
            description: $description,
            #[cfg(test)]
            example: &[$($example, $result)?],
        },)*)*]
    };
}

pub(super) use functions;
