//! Reads the number of inputs from the signature that is stored with each model version.

use ef_proto::wire::generated::control::ModelVersion;

/// A warning for a user who replaces `old` by `new`, if no job can load both.
pub fn mismatch(new: &ModelVersion, old: &ModelVersion) -> Option<String> {
    let found = input_values(&new.signature)?;
    let expected = input_values(&old.signature)?;
    (found != expected).then(|| {
        format!(
            "version {} has {found} inputs and version {} has {expected}, so jobs that declare {expected} cannot load it",
            new.number, old.number
        )
    })
}

/// The number of values per row that a graph with a signature such as `` `x` f32 [N, 5] → `y` `` takes. None if a
/// dimension is open.
fn input_values(signature: &str) -> Option<u64> {
    // The names are between backticks, and may contain any other character.
    let unnamed: String = signature.split('`').step_by(2).collect();
    let shapes = unnamed.split_once('→')?.0.split('[').skip(1);
    let values = |shape: &str| {
        let mut dims = shape.split_once(']').filter(|(dims, _)| *dims != "…")?.0.split(',').skip(1);
        dims.try_fold(1u64, |values, dim| values.checked_mul(dim.trim().parse().ok()?))
    };
    shapes.map(values).try_fold(0u64, |sum, values| sum.checked_add(values?)).filter(|sum| *sum > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_are_counted_whatever_their_names_and_shapes() {
        for (signature, values) in [
            ("`input` f32 [N, 5] → `label` i64 [N], `p` f32 [N, 2]", Some(5)),
            ("`heat [K] →` f32 [N, 1], `kind` string [N], `image` f32 [1, 2, 3] → `y`", Some(8)),
            ("`x` f32 [N, ?, 3] → `y`", None),
            ("`x` f32 […] → `y`", None),
            ("", None),
        ] {
            assert_eq!(input_values(signature), values, "{signature}");
        }
    }
}
