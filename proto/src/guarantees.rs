//! Shows the delivery guarantees of a job's paths.

use crate::wire::generated::control::PathGuarantee;

/// One line for each path, followed by its weakest link and the remedy.
pub fn format_paths(paths: &[PathGuarantee]) -> String {
    let mut lines = Vec::new();
    for PathGuarantee { source, sink, guarantee, weakest_link, remedy } in paths {
        lines.push(format!("{source} -> {sink}: {guarantee}"));
        if !weakest_link.is_empty() {
            lines.push(format!("  weakest link: {weakest_link}"));
        }
        if !remedy.is_empty() {
            lines.push(format!("  to strengthen it: {remedy}"));
        }
    }
    lines.join("\n")
}

/// A plan as text, followed by the guarantees of its paths.
pub fn append_paths(plan: &str, paths: &[PathGuarantee]) -> String {
    format!("{}\n\nGuarantees from end to end:\n  {}\n", plan.trim_end(), format_paths(paths).replace('\n', "\n  "))
}
