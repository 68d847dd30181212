//! The architecture as a test: which modules may depend on which, that every file starts with a doc comment, and that
//! no debugging leftovers remain.

mod features;
mod terms;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// For each module of the `proto` crate: the other modules of that crate that it may use.
const PROTO: &[(&str, &[&str])] = &[
    ("ids", &[]),
    ("clock", &[]),
    ("compact", &[]),
    ("placement", &[]),
    ("secret", &[]),
    ("schema", &["ids"]),
    ("keys", &["ids"]),
    ("function", &["ids", "schema", "keys"]),
    ("expr", &["ids", "schema", "keys", "function"]),
    ("connector", &["ids", "placement", "secret", "schema", "keys", "function", "expr", "error", "features"]),
    ("model", &["keys"]),
    ("model_steps", &["connector"]),
    (
        "plan",
        &[
            "compact",
            "model",
            "model_steps",
            "ids",
            "placement",
            "schema",
            "keys",
            "function",
            "expr",
            "connector",
            "zone",
            "features",
        ],
    ),
    ("error", &[]),
    ("failure", &["error"]),
    ("job_state", &[]),
    ("features", &["error"]),
    ("zone", &["features"]),
    ("counters", &["compact"]),
    ("losses", &["ids", "plan", "rpc", "counters"]),
    ("stall", &["ids", "placement", "connector", "plan", "rpc", "losses", "counters", "error"]),
    ("checkpoint", &["model", "ids", "schema", "keys", "expr", "connector", "plan", "error", "wire"]),
    (
        "rpc",
        &[
            "model",
            "ids",
            "placement",
            "schema",
            "keys",
            "expr",
            "connector",
            "plan",
            "checkpoint",
            "error",
            "counters",
        ],
    ),
    ("machine", &["compact", "ids", "keys", "checkpoint", "error"]),
    ("job_config", &["placement", "connector", "features", "machine"]),
    (
        "wire",
        &[
            "compact",
            "secret",
            "model",
            "ids",
            "placement",
            "schema",
            "keys",
            "function",
            "expr",
            "connector",
            "plan",
            "checkpoint",
            "error",
            "rpc",
            "counters",
        ],
    ),
    ("backlog", &["wire"]),
    ("guarantees", &["wire"]),
    ("state_loss", &["checkpoint", "wire"]),
    ("state_transfer", &["checkpoint", "compact", "connector", "ids", "plan", "schema"]),
    ("testing", &["ids", "connector", "plan", "rpc"]),
];

const STORE: &[(&str, &[&str])] = &[
    ("describe", &[]),
    ("descriptors", &[]),
    ("location", &[]),
    ("lock", &[]),
    ("options", &[]),
    ("flight", &[]),
    ("sync", &[]),
    ("publish", &["sync"]),
    ("source", &[]),
    ("space", &[]),
    ("last_error", &[]),
    ("unfinished", &[]),
    ("transfer", &["flight", "publish", "source"]),
    ("copy", &["source", "transfer"]),
    ("remote", &["describe", "location", "options", "last_error"]),
];

const COORDINATOR: &[(&str, &[&str])] = &[
    ("access", &[]),
    ("audit", &[]),
    ("meta", &["access", "audit"]),
    ("planner", &[]),
    ("scheduler", &[]),
    ("log", &[]),
    ("raft", &["log"]),
    ("manifests", &["meta"]),
    ("group_summary", &[]),
    ("upgrade_waves", &["meta"]),
    ("insight", &["group_summary", "meta", "upgrade_waves"]),
    ("apply", &["meta"]),
    ("autoscale", &[]),
    ("shared_secrets", &["access", "meta"]),
    (
        "leader",
        &[
            "access",
            "apply",
            "audit",
            "autoscale",
            "upgrade_waves",
            "insight",
            "meta",
            "planner",
            "scheduler",
            "log",
            "manifests",
        ],
    ),
    ("system_clock", &["leader"]),
    ("security", &["leader", "meta"]),
    ("workers", &["access", "leader"]),
    ("launcher_state", &["upgrade_waves"]),
    ("fleet", &["launcher_state", "leader", "meta", "upgrade_waves", "uplink"]),
    (
        "api",
        &[
            "system_clock",
            "access",
            "apply",
            "audit",
            "fleet",
            "upgrade_waves",
            "group_summary",
            "insight",
            "leader",
            "meta",
            "models",
            "security",
            "workers",
        ],
    ),
    ("models", &["leader", "uplink"]),
    ("uplink", &["access", "insight", "leader", "meta", "planner", "security", "system_clock"]),
    ("flags", &["security", "uplink"]),
    ("file_log", &["log"]),
    ("no_models", &["planner"]),
    ("device", &["file_log", "leader", "models", "uplink"]),
    (
        "group",
        &[
            "access",
            "audit",
            "group_summary",
            "insight",
            "leader",
            "manifests",
            "meta",
            "models",
            "raft",
            "security",
            "uplink",
        ],
    ),
    ("first_start", &["group", "manifests"]),
    (
        "process",
        &[
            "system_clock",
            "audit",
            "device",
            "first_start",
            "flags",
            "fleet",
            "shared_secrets",
            "group",
            "leader",
            "meta",
            "models",
            "raft",
            "security",
            "api",
            "uplink",
        ],
    ),
    ("cli", &["flags", "group", "leader", "meta", "process", "security", "shared_secrets", "system_clock", "uplink"]),
];

/// The folders of the planner, in the order of its phases. Each uses only those before it.
const PLANNER: &[&str] = &[
    "replace",
    "contract",
    "text",
    "functions",
    "statement",
    "logical",
    "rewrite",
    "optimize",
    "bind",
    "lower",
    "run",
];

const COLUMNS: &[(&str, &[&str])] = &[
    ("error", &[]),
    ("frame", &["error"]),
    ("debloat", &["frame"]),
    ("keys", &["error", "frame"]),
    ("time", &["error", "frame"]),
    ("module", &["error"]),
    ("short_copy", &[]),
    ("select", &["short_copy"]),
    ("row_format", &["error"]),
    ("images", &[]),
    ("expr", &["error", "frame", "images", "keys", "module", "select", "time"]),
];

/// The shared modules of the connectors crate, each with the modules that it may use. Every other module implements or
/// opens a connector.
const CONNECTORS: &[(&str, &[&str])] = &[
    ("secrets", &[]),
    ("disk_budget", &[]),
    ("resources", &[]),
    ("bugs", &[]),
    ("staged", &[]),
    ("codec", &[]),
    ("format", &[]),
    ("journal", &[]),
    ("metrics", &["format", "secrets"]),
];

const WORKER: &[(&str, &[&str])] = &[
    ("config", &[]),
    ("clock", &[]),
    ("barrier", &[]),
    ("model", &[]),
    ("state", &["config"]),
    ("learn", &["model"]),
    ("operator", &["config", "barrier", "learn", "model", "state"]),
    ("exchange", &["config", "barrier", "model", "state"]),
    ("task", &["config", "faults", "barrier", "model", "state", "operator", "exchange"]),
    ("agent", &["config", "barrier", "model", "state", "operator", "exchange", "task", "clock"]),
    ("faults", &["config"]),
    ("probes", &[]),
    ("command_line", &["agent", "clock", "config", "faults", "model", "probes"]),
    ("testing", &[]),
];

/// For each package: the crates that its sources must not mention.
const FORBIDDEN: &[(&str, &[&str])] = &[
    (
        "proto",
        &["std::fs", "std::net", "std::time::Instant", "SystemTime", "datafusion", "rocksdb::", "rdkafka", "tokio"],
    ),
    ("proto/registry", &["ef_coordinator", "ef_worker", "rocksdb::"]),
    ("proto/store", &["ef_coordinator", "ef_worker", "rocksdb::"]),
    ("proto/tls", &["ef_coordinator", "ef_worker", "rocksdb::"]),
    ("coordinator", &["ef_worker"]),
    ("coordinator/planner", &["ef_coordinator", "ef_worker"]),
    ("worker", &["ef_coordinator", "datafusion_sql", "sqlparser"]),
    ("worker/columns", &["ef_coordinator", "ef_worker", "datafusion_sql", "sqlparser"]),
    ("worker/connectors", &["ef_coordinator", "ef_worker", "datafusion", "sqlparser"]),
    (
        "worker/vision",
        &["ef_coordinator", "ef_worker", "ef_columns", "arrow", "std::fs", "std::time::Instant", "SystemTime"],
    ),
];

/// Maximum line length. rustfmt wraps code at 120 columns but not comments, which may be a word longer.
const COLUMNS_MAX: usize = 130;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn sources(below: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut folders = vec![below.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display())) {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "rs") {
                files.push(path);
            }
        }
    }
    files.sort();
    files
}

/// `text` without its test items: those marked `#[cfg(test)]` or `#[cfg(all(test, …))]`. In formatted code an item ends
/// with the first line at its own indentation that ends with `;` or a closing brace.
fn without_tests(text: &str) -> String {
    let mut kept = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let attribute = line.trim_start();
        if !attribute.starts_with("#[cfg(test)]") && !attribute.starts_with("#[cfg(all(test") {
            kept.push_str(line);
            kept.push('\n');
            continue;
        }
        let indent = &line[..line.len() - attribute.len()];
        let ends = |line: &str| {
            let rest = line.strip_prefix(indent).unwrap_or(line);
            !rest.starts_with(' ') && rest.ends_with([';', '}'])
        };
        lines.by_ref().find(|line| ends(line));
    }
    kept
}

/// The modules of its own crate that `code` names: `crate::a` and each of `crate::{a::b, c}`.
fn used_modules(code: &str) -> Vec<String> {
    let word = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let mut used = Vec::new();
    for part in code.split("crate::").skip(1) {
        let Some(list) = part.strip_prefix('{') else {
            used.push(word(part));
            continue;
        };
        let mut depth = 1;
        let mut begins = true;
        for (at, c) in list.char_indices() {
            match c {
                '{' => depth += 1,
                '}' => depth -= 1,
                ',' if depth == 1 => begins = true,
                c if begins && !c.is_whitespace() => {
                    used.push(word(&list[at..]));
                    begins = false;
                }
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
    }
    used
}

/// Expands the tree of a `use` item into paths: `a::{b, c::{self, d}}` gives `a::b`, `a::c::self` and `a::c::d`.
fn paths(list: &str) -> Vec<String> {
    let mut depth = 0;
    let parts = list.split(|c: char| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    });
    let parts = parts.map(str::trim).filter(|part| !part.is_empty());
    let expand = |part: &str| match part.strip_suffix('}').and_then(|part| part.split_once('{')) {
        Some((before, inside)) => paths(inside).iter().map(|path| format!("{before}{path}")).collect(),
        None => vec![part.to_string()],
    };
    parts.flat_map(expand).collect()
}

/// The `known` modules from which the code of `module` imports names. Modules are named like `a::b`, relative to the
/// folder `root`, whose own name is empty.
fn files_used(root: &str, known: &BTreeSet<String>, module: &str, code: &str) -> BTreeSet<String> {
    let own: Vec<&str> = module.split("::").filter(|part| !part.is_empty()).collect();
    let file = |path: String| {
        let parts: Vec<&str> = path.split("::").collect();
        let above = parts.iter().take_while(|part| **part == "super").count();
        let mut names = match path.strip_prefix(root) {
            Some(below) => below.split("::").collect(),
            None => [&own[..own.len().checked_sub(above)?], &parts[above..]].concat(),
        };
        while !known.contains(&names.join("::")) {
            names.pop();
        }
        Some(names.join("::"))
    };
    let uses = code.split(';').filter_map(|item| item.trim_start().trim_start_matches("pub ").strip_prefix("use "));
    uses.flat_map(paths).filter_map(file).filter(|used| used != module).collect()
}

/// Repeatedly removes the files that depend on no remaining file. What is left are the dependency cycles and the files
/// that depend on them.
fn circles(mut uses: BTreeMap<String, BTreeSet<String>>) -> BTreeMap<String, BTreeSet<String>> {
    loop {
        let left: BTreeSet<String> = uses.keys().cloned().collect();
        uses.retain(|_, used| !used.is_disjoint(&left));
        if uses.len() == left.len() {
            return uses;
        }
    }
}

/// The layering rules of `table` that are violated by `text`, the source of `module`.
fn layering(table: &[(&str, &[&str])], module: &str, text: &str) -> Vec<String> {
    let Some((_, allowed)) = table.iter().find(|(name, _)| *name == module) else {
        return vec![format!("module `{module}` is not in the layering table")];
    };
    let forbidden = |used: &String| {
        used != module && table.iter().any(|(name, _)| name == used) && !allowed.contains(&used.as_str())
    };
    let used = used_modules(&without_tests(text)).into_iter().filter(forbidden);
    used.map(|used| format!("`{module}` uses `{used}`")).collect()
}

#[test]
fn modules_use_only_lower_layers() {
    let mut broken = Vec::new();
    for (package, table) in [
        ("proto", PROTO),
        ("proto/store", STORE),
        ("coordinator", COORDINATOR),
        ("worker/columns", COLUMNS),
        ("worker/connectors", CONNECTORS),
        ("worker", WORKER),
    ] {
        let src = root().join(package).join("src");
        for file in sources(&src) {
            let relative = file.strip_prefix(&src).expect("below src");
            let first = relative.components().next().expect("a name").as_os_str().to_string_lossy();
            let module = first.trim_end_matches(".rs");
            let is_test = relative.components().any(|c| c.as_os_str().to_string_lossy().starts_with("tests"));
            let is_connector = package == "worker/connectors" && table.iter().all(|(name, _)| *name != module);
            if matches!(module, "lib" | "main") || is_test || is_connector {
                continue;
            }
            let text = std::fs::read_to_string(&file).expect("readable");
            broken.extend(layering(table, module, &text).into_iter().map(|b| format!("{}: {b}", file.display())));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn layering_check_sees_a_broken_rule() {
    assert_eq!(layering(WORKER, "operator", "use crate::task::Node;"), vec!["`operator` uses `task`"]);
    assert_eq!(layering(WORKER, "exchange", "use crate::operator::Emit;"), vec!["`exchange` uses `operator`"]);
    assert!(layering(WORKER, "task", "use crate::operator::Emit;").is_empty());
    let list = "use crate::{\n    error::{Error, Result},\n    task::Node,\n};";
    assert_eq!(layering(WORKER, "operator", list), vec!["`operator` uses `task`"]);
    let behind = "#[cfg(test)]\nmod tests;\nuse crate::task::Node;\n";
    assert_eq!(layering(WORKER, "operator", behind), vec!["`operator` uses `task`"]);
    let within = "#[cfg(test)]\nmod tests {\n    use crate::task::Node;\n}\nfn after() {}\n";
    assert!(layering(WORKER, "operator", within).is_empty());
}

/// The source of each planner module, without its tests.
fn planner() -> BTreeMap<String, String> {
    let folder = root().join("coordinator/planner/src");
    let module = |file: PathBuf| {
        let path = file.strip_prefix(&folder).expect("below the planner").with_extension("");
        let mut parts: Vec<_> = path.iter().map(|part| part.to_string_lossy().into_owned()).collect();
        parts.pop_if(|name| name == "mod" || name == "lib");
        let text = std::fs::read_to_string(&file).expect("readable");
        let code = without_tests(&text).lines().filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join("\n");
        (!parts.iter().any(|part| part.starts_with("tests"))).then(|| (parts.join("::"), code))
    };
    sources(&folder).into_iter().filter_map(module).collect()
}

#[test]
fn phases_of_the_planner_use_only_those_before_them() {
    let files = planner();
    let known: BTreeSet<String> = files.keys().cloned().collect();
    let folder = |module: &str| module.split("::").next().unwrap_or_default().to_string();
    let place = |module: &str| PLANNER.iter().position(|name| *name == folder(module));
    for (module, code) in files.iter().filter(|(module, _)| !module.is_empty()) {
        let own = place(module).unwrap_or_else(|| panic!("folder `{}` is not in the list", folder(module)));
        for used in files_used("crate::", &known, module, code) {
            assert!(place(&used).is_some_and(|used| used <= own), "`{module}` uses `{used}`");
        }
    }
}

#[test]
fn planner_files_have_no_dependency_cycle() {
    let files = planner();
    let known: BTreeSet<String> = files.keys().cloned().collect();
    let used = |(module, code): (&String, &String)| (module.clone(), files_used("crate::", &known, module, code));
    let left = circles(files.iter().map(used).collect());
    assert!(left.is_empty(), "{left:#?}");
}

#[test]
fn cycle_check_finds_a_cycle_and_its_cause() {
    let known: BTreeSet<String> = ["", "a", "a::b", "c"].map(String::from).into();
    let used = |module: &str, code: &str| files_used("crate::", &known, module, code);
    let set = |modules: &[&str]| modules.iter().map(|module| module.to_string()).collect::<BTreeSet<_>>();
    assert_eq!(used("a::b", "use super::{Node, c::X};\nuse std::fmt;"), set(&["a"]));
    assert_eq!(used("c", "pub use crate::a::{self, b::{X, Y as Z}};"), set(&["a", "a::b"]));
    let uses = |of: &[(&str, &[&str])]| of.iter().map(|(module, used)| (module.to_string(), set(used))).collect();
    assert!(circles(uses(&[("a", &["a::b"]), ("a::b", &[]), ("c", &["a", "a::b"])])).is_empty());
    assert_eq!(circles(uses(&[("a", &["a::b"]), ("a::b", &["a"]), ("c", &[])])).len(), 2);
}

#[test]
fn packages_avoid_forbidden_dependencies() {
    for (package, words) in FORBIDDEN {
        for file in sources(&root().join(package).join("src")) {
            let text = std::fs::read_to_string(&file).expect("readable");
            let code: String =
                text.lines().filter(|line| !line.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
            for word in *words {
                assert!(!code.contains(word), "{} names `{word}`", file.display());
            }
        }
    }
}

#[test]
fn every_file_has_a_doc_comment_and_no_leftovers() {
    let mut broken = Vec::new();
    for package in [
        "proto/src",
        "proto/store/src",
        "proto/tls/src",
        "coordinator/src",
        "coordinator/planner/src",
        "worker/src",
        "worker/columns/src",
        "worker/connectors/src",
        "worker/scan/src",
        "client/src",
        "tests",
        "benches",
    ] {
        for file in sources(&root().join(package)) {
            let text = std::fs::read_to_string(&file).expect("readable");
            let name = file.display();
            if !text.starts_with("//!") {
                broken.push(format!("{name}: does not open with //!"));
            }
            // The macro names are assembled here, so that this file does not match itself.
            for word in ["dbg", "todo", "unimplemented"] {
                if text.contains(&format!("{word}!(")) {
                    broken.push(format!("{name}: {word}! is left"));
                }
            }
            let long = |line: &str| line.trim_start().starts_with("//") && line.chars().count() > COLUMNS_MAX;
            if let Some(line) = text.lines().position(long) {
                broken.push(format!("{name}:{}: a comment of more than {COLUMNS_MAX} columns", line + 1));
            }
            if text.contains(&format!("#[{}]", "ignore")) {
                broken.push(format!("{name}: an ignored test without a reason"));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}
