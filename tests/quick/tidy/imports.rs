//! Reads which modules of a crate refer to which. Modules are named like `a::b`; the name of the crate's root is empty.

use super::{root, sources, without_tests};
use std::collections::{BTreeMap, BTreeSet};

/// For each module, the other modules that it refers to.
pub type ImportGraph = BTreeMap<String, BTreeSet<String>>;

/// For each module of a crate, the paths within that crate that its code names, relative to the root.
pub struct CrateImports(BTreeMap<String, Vec<String>>);

impl CrateImports {
    /// Reads a package, without its tests.
    pub fn read(package: &str) -> CrateImports {
        let folder = root().join(package).join("src");
        let mut modules = BTreeMap::new();

        for file in sources(&folder) {
            let path = file.strip_prefix(&folder).expect("below the folder").with_extension("");
            let mut names: Vec<_> = path.iter().map(|name| name.to_string_lossy()).collect();
            names.pop_if(|name| name == "mod" || name == "lib");
            if !names.iter().any(|name| name.starts_with("test") || name.ends_with("tests")) {
                modules.insert(names.join("::"), std::fs::read_to_string(&file).expect("readable"));
            }
        }
        CrateImports::parse(&modules)
    }

    pub fn parse(modules: &BTreeMap<String, String>) -> CrateImports {
        let mut imports = BTreeMap::new();
        for (module, source) in modules {
            let paths = list_paths(source).iter().filter_map(|path| make_absolute(path, module, modules)).collect();
            imports.insert(module.clone(), paths);
        }
        CrateImports(imports)
    }

    /// Links each module to the files that its paths name.
    pub fn build_file_graph(&self) -> ImportGraph {
        let mut graph = ImportGraph::new();
        for (module, paths) in &self.0 {
            let files = paths.iter().map(|path| self.find_file(path)).filter(|file| file != module);
            graph.insert(module.clone(), files.map(String::from).collect());
        }
        graph
    }

    /// Links the children of `parent`, each of which stands for its submodules too. Names that `parent` re-exports count for
    /// the child that defines them.
    pub fn build_sibling_graph(&self, parent: &str) -> ImportGraph {
        let mut graph = ImportGraph::new();
        for (module, paths) in &self.0 {
            let Some(child) = find_child(parent, module) else { continue };
            let siblings =
                paths.iter().filter_map(|path| self.find_owner(parent, path)).filter(|owner| *owner != child);
            graph.entry(child.into()).or_default().extend(siblings.map(String::from));
        }
        graph
    }

    /// The child of `parent` that defines `path`.
    fn find_owner<'a>(&'a self, parent: &str, path: &'a str) -> Option<&'a str> {
        let name = find_child(parent, path)?;
        if self.find_file(path) != parent {
            return Some(name);
        }

        let definition = self.0[parent].iter().find(|import| import.rsplit("::").next() == Some(name))?;
        find_child(parent, self.find_file(definition))
    }

    /// The longest prefix of `path` that is a module.
    fn find_file<'a>(&self, mut path: &'a str) -> &'a str {
        while !path.is_empty() && !self.0.contains_key(path) {
            path = path.rsplit_once("::").map_or("", |(prefix, _)| prefix);
        }
        path
    }
}

/// The name that follows `parent` in `path`.
fn find_child<'a>(parent: &str, path: &'a str) -> Option<&'a str> {
    let rest = if parent.is_empty() { path } else { path.strip_prefix(parent)?.strip_prefix("::")? };
    rest.split("::").next().filter(|name| !name.is_empty())
}

/// The paths of a file's `use` items, and those in its other code that begin with `crate` or `super`.
fn list_paths(source: &str) -> Vec<String> {
    let code = without_tests(source);
    let mut lines = code.lines().map(str::trim).filter(|line| !line.starts_with("//"));
    let mut paths = Vec::new();

    while let Some(line) = lines.next() {
        let use_tree = ["use ", "pub use ", "pub(crate) use ", "pub(super) use "]
            .iter()
            .find_map(|start| line.strip_prefix(start));
        if let Some(first_line) = use_tree {
            let mut tree = first_line.to_string();
            while !tree.ends_with(';')
                && let Some(line) = lines.next()
            {
                tree += line;
            }
            paths.extend(expand_use_tree(tree.trim_end_matches(';')));
        } else {
            let line =
                line.strip_prefix("pub(in ").and_then(|rest| rest.split_once(')')).map_or(line, |(_, rest)| rest);
            let words = line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
            paths.extend(
                words.filter(|word| word.starts_with("crate::") || word.starts_with("super::")).map(String::from),
            );
        }
    }
    paths
}

/// Resolves a path that is written in `module`. None: it leads to another crate.
fn make_absolute(path: &str, module: &str, modules: &BTreeMap<String, String>) -> Option<String> {
    let path = path.split(" as ").next()?;
    if let Some(absolute) = path.strip_prefix("crate::") {
        return Some(absolute.into());
    }

    let base: Vec<&str> = module.split("::").filter(|name| !name.is_empty()).collect();
    let names: Vec<&str> = path.trim_start_matches("self::").split("::").collect();
    let levels_up = names.iter().take_while(|name| **name == "super").count();
    if levels_up == 0 && !modules.contains_key(&[&base[..], &names[..1]].concat().join("::")) {
        return None;
    }
    Some([&base[..base.len().checked_sub(levels_up)?], &names[levels_up..]].concat().join("::"))
}

/// Expands the tree of a `use` item into paths: `a::{b, c::{self, d}}` gives `a::b`, `a::c::self` and `a::c::d`.
fn expand_use_tree(list: &str) -> Vec<String> {
    let mut depth = 0;
    let parts = list.split(|c: char| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    let parts = parts.map(str::trim).filter(|part| !part.is_empty());
    let expand = |part: &str| match part.strip_suffix('}').and_then(|part| part.split_once('{')) {
        Some((before, inside)) => expand_use_tree(inside).iter().map(|path| format!("{before}{path}")).collect(),
        None => vec![part.to_string()],
    };
    parts.flat_map(expand).collect()
}
