//! Which modules and packages may depend on which.

use super::imports::CrateImports;
use super::{root, sources, without_tests};

/// For each module of the `proto` crate: the other modules of that crate that it may use.
const PROTO: &[(&str, &[&str])] = &[
    ("ids", &[]),
    ("clock", &[]),
    ("compact", &[]),
    ("placement", &[]),
    ("secret", &[]),
    ("redaction", &[]),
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
            "redaction",
            "zone",
            "features",
        ],
    ),
    ("error", &[]),
    ("job_state", &[]),
    ("features", &["error"]),
    ("zone", &["features"]),
    ("counters", &["compact"]),
    (
        "checkpoint",
        &["counters", "model", "ids", "schema", "keys", "expr", "connector", "plan", "error", "wire", "features"],
    ),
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
    ("job_config", &["placement", "connector", "features"]),
    (
        "wire",
        &[
            "features",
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
    ("status", &["job_state", "wire"]),
    ("backlog", &["wire"]),
    ("guarantees", &["wire"]),
    ("state_loss", &["checkpoint", "wire"]),
    ("state_transfer", &["checkpoint", "compact", "connector", "ids", "plan", "schema"]),
];

const STORE: &[(&str, &[&str])] = &[
    ("describe", &[]),
    ("checksum", &[]),
    ("descriptors", &[]),
    ("directories", &["sync"]),
    ("file_identity", &[]),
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
    ("retry", &[]),
    ("transfer", &["flight", "publish", "retry", "source"]),
    ("copy", &["source", "transfer"]),
    ("tls", &[]),
    ("remote", &["describe", "location", "options", "last_error", "retry", "tls"]),
];

const COORDINATOR: &[(&str, &[&str])] = &[
    ("access", &[]),
    ("audit", &[]),
    ("checkpoint_machine", &[]),
    ("consent", &[]),
    ("failure", &[]),
    ("stall", &[]),
    ("test_plans", &[]),
    ("meta", &["access", "audit", "failure"]),
    ("losses", &["meta"]),
    ("planner", &[]),
    ("scheduler", &[]),
    ("log", &[]),
    ("raft", &["log"]),
    ("manifests", &["consent", "failure", "meta"]),
    ("group_summary", &[]),
    ("upgrade_waves", &["meta"]),
    ("insight", &["failure", "group_summary", "meta", "stall", "upgrade_waves"]),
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
            "checkpoint_machine",
            "consent",
            "failure",
            "losses",
            "stall",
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
    ("restore_hold", &[]),
    ("security", &["leader", "meta"]),
    ("workers", &["access", "leader"]),
    ("launcher_state", &["upgrade_waves"]),
    ("fleet", &["launcher_state", "leader", "meta", "stall", "upgrade_waves", "uplink"]),
    (
        "api",
        &[
            "restore_hold",
            "system_clock",
            "access",
            "apply",
            "audit",
            "consent",
            "fleet",
            "upgrade_waves",
            "group_summary",
            "insight",
            "leader",
            "meta",
            "models",
            "security",
            "stall",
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
            "restore_hold",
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
            "restore_hold",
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
    "reduce",
];

const COLUMNS: &[(&str, &[&str])] = &[
    ("error", &[]),
    ("frame", &["error"]),
    ("debloat", &["frame"]),
    ("keys", &["error", "frame"]),
    ("time", &["error", "frame"]),
    ("module", &["error", "select"]),
    ("short_copy", &[]),
    ("select", &["short_copy"]),
    ("row_format", &["error"]),
    ("images", &[]),
    ("sync", &[]),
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
    ("intake", &["disk_budget", "journal", "metrics"]),
];

const WORKER: &[(&str, &[&str])] = &[
    ("config", &[]),
    ("clock", &[]),
    ("barrier", &[]),
    ("model", &[]),
    ("memory_pool", &[]),
    ("state", &["config", "memory_pool"]),
    ("learn", &["model"]),
    ("operator", &["config", "barrier", "learn", "model", "state"]),
    ("exchange", &["config", "barrier", "model", "state"]),
    ("task", &["config", "faults", "memory_pool", "barrier", "model", "state", "operator", "exchange"]),
    ("agent", &["config", "barrier", "memory_pool", "model", "state", "operator", "exchange", "task", "clock"]),
    ("faults", &["config"]),
    ("probes", &[]),
    ("sample", &[]),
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
    ("client/job_test", &["std::env", "std::net", "std::time::Instant", "SystemTime"]),
    ("coordinator", &["ef_worker"]),
    ("coordinator/planner", &["ef_coordinator", "ef_worker"]),
    ("worker", &["ef_coordinator", "datafusion_sql", "sqlparser"]),
    ("worker/columns", &["ef_coordinator", "ef_worker", "datafusion_sql", "sqlparser"]),
    ("worker/formats", &["ef_coordinator", "ef_worker", "ef_connectors", "datafusion", "tokio"]),
    ("worker/models", &["ef_coordinator", "ef_worker", "ef_connectors", "datafusion"]),
    ("worker/connectors", &["ef_coordinator", "ef_worker", "datafusion", "sqlparser"]),
    (
        "worker/vision",
        &["ef_coordinator", "ef_worker", "ef_columns", "arrow", "std::fs", "std::time::Instant", "SystemTime"],
    ),
];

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
fn phases_of_the_planner_use_only_those_before_them() {
    let find_phase = |module: &str| PLANNER.iter().position(|name| module.split("::").next() == Some(name));
    let graph = CrateImports::read("coordinator/planner").build_file_graph();

    for (module, imported) in graph.iter().filter(|(module, _)| !module.is_empty()) {
        let phase = find_phase(module).unwrap_or_else(|| panic!("the folder of `{module}` is not in the list"));
        for used in imported {
            assert!(find_phase(used).is_some_and(|used| used <= phase), "`{module}` uses `{used}`");
        }
    }
}
