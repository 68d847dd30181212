//! Modules do not import each other. The usual remedy is to move a trait or type below its implementations, and their factory
//! above them.

use super::imports::{CrateImports, ImportGraph};
use std::collections::BTreeSet;

/// Package, module, and the close neighbours among that module's children: the only ones that may import each other.
const ACYCLIC_MODULES: &[(&str, &str, &[&[&str]])] = &[
    ("client/job_test", "", &[]),
    ("proto", "connector", &[]),
    ("coordinator", "api", &[]),
    ("coordinator", "api::http", &[]),
    ("coordinator", "leader", &[]),
    ("coordinator", "leader::core", &[]),
    ("worker/formats", "", &[]),
    ("worker/formats", "encode", &[]),
    ("worker/models", "", &[]),
    ("worker/models", "model", &[&["budget", "tensor"], &["runner", "trial"]]),
];

/// The groups of modules in which each can be reached from every other one, sorted by name.
fn find_cycles(graph: &ImportGraph) -> Vec<Vec<String>> {
    let reachable: ImportGraph = graph.keys().map(|module| (module.clone(), list_reachable(graph, module))).collect();
    let cycles: BTreeSet<Vec<String>> = reachable
        .iter()
        .map(|(module, others)| others.iter().filter(|other| reachable[*other].contains(module)).cloned().collect())
        .collect();

    cycles.into_iter().filter(|cycle| !cycle.is_empty()).collect()
}

fn list_reachable(graph: &ImportGraph, start: &str) -> BTreeSet<String> {
    let mut reachable = BTreeSet::new();
    let mut pending = Vec::from_iter(&graph[start]);
    while let Some(module) = pending.pop() {
        if reachable.insert(module.clone()) {
            pending.extend(&graph[module]);
        }
    }
    reachable
}

#[test]
fn only_close_neighbours_import_each_other() {
    let mut faults = Vec::new();
    for (package, parent, neighbours) in ACYCLIC_MODULES {
        let graph = CrateImports::read(package).build_sibling_graph(parent);
        assert!(graph.len() > 1, "{package} has no modules in `{parent}`");

        let cycles = find_cycles(&graph);
        if cycles != *neighbours {
            faults.push(format!("{package}, `{parent}`: found the cycles {cycles:?}; accepted: {neighbours:?}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// The registry imports every connector. Only the analysis of a whole job's guarantees is above it.
#[test]
fn connectors_do_not_import_their_registry() {
    let mut graph = CrateImports::read("worker/connectors").build_sibling_graph("");
    graph.retain(|_, imported| imported.contains("registry"));

    assert_eq!(Vec::from_iter(graph.keys()), ["guarantee"]);
}

#[test]
fn planner_files_have_no_dependency_cycle() {
    let cycles = find_cycles(&CrateImports::read("coordinator/planner").build_file_graph());
    assert!(cycles.is_empty(), "{cycles:#?}");
}

#[test]
fn cycle_check_follows_submodules_re_exports_and_inline_paths() {
    let parse = |factory: &str| {
        let modules = [
            ("", "pub use decode::{\n    Decoder,\n};"),
            ("decode", factory),
            ("json", "use keys::Index;\nuse std::fmt;"),
            ("json::keys", "use crate::{Decoder as Trait};"),
        ];
        CrateImports::parse(&modules.map(|(name, code)| (name.to_string(), code.to_string())).into())
    };

    for factory in ["use super::json::{self, keys::Index};", "fn create() { crate::json::new() }"] {
        assert_eq!(find_cycles(&parse(factory).build_sibling_graph("")), [["decode", "json"]]);
        assert_eq!(find_cycles(&parse(factory).build_file_graph()), [["", "decode", "json", "json::keys"]]);
    }
    for factory in ["// See crate::json.", "#[cfg(test)]\nuse crate::json;", "use serde::json;"] {
        assert!(find_cycles(&parse(factory).build_sibling_graph("")).is_empty(), "{factory}");
    }
}
