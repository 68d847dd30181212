//! The SET options as users see them. A key that is missing here is reported as unknown and left out of the plan.
//! `docs/reference/settings.md` is generated from these tables.

/// The key, default and description of an option. A default in backticks is a value that SET accepts.
pub type SettingEntry = (&'static str, &'static str, &'static str);

/// The options by section of the manual.
pub const SECTIONS: &[(&str, &[SettingEntry])] = &[
    ("job", JOB),
    ("queries", QUERIES),
    ("state", STATE),
    ("checkpoints", CHECKPOINTS),
    ("object stores", OBJECT_STORES),
    ("restarts", RESTARTS),
    ("scheduling", SCHEDULING),
    ("tiers and network", TIERS_AND_NETWORK),
];

const JOB: &[SettingEntry] = &[
    ("pipeline.name", "the file name", "Job name"),
    ("parallelism.default", "`1`", "Number of subtasks per operator; `-p N` overrides it"),
    (
        "pipeline.max-parallelism",
        "`128`",
        "Number of key groups, and so the highest parallelism: 1 to 32768. It cannot change while the job keeps its \
         state",
    ),
];

const QUERIES: &[SettingEntry] = &[
    (
        "execution.runtime-mode",
        "`automatic`",
        "How [event time](../guides/event-time.md#bounded-inputs) handles bounded inputs; also `streaming` or `batch`",
    ),
    (
        "table.local-time-zone",
        "`UTC`",
        "The job's [time zone](../guides/event-time.md#time-zones), such as `Europe/Berlin` or `GMT+01:00`",
    ),
    (
        "table.exec.source.idle-timeout",
        "off",
        "Time without input after which a partition is [idle](../guides/event-time.md#idle-sources). A table's \
         `scan.watermark.idle-timeout` overrides it",
    ),
    (
        "table.exec.source.parallel-monitoring",
        "`false`",
        "Whether [monitored files](files.md#monitoring-in-parallel) are read with the job's parallelism even if the job \
         uses their event time",
    ),
    (
        "table.exec.source.cdc-events-duplicate",
        "`false`",
        "Whether a changelog may contain duplicate events. If so, the last row per PRIMARY KEY wins; tables without \
         a key are read unchanged",
    ),
    (
        "table.exec.sink.upsert-materialize",
        "`AUTO`",
        "Whether [updates for a sink with a PRIMARY KEY](sql.md#updating-results) are materialized: `AUTO` where \
         their order can be lost, `FORCE` always, `NONE` never",
    ),
    (
        "table.exec.sink.not-null-enforcer",
        "`ERROR`",
        "With `ERROR`, writing NULL to a NOT NULL sink column fails the job. `DROP` drops and counts the row instead",
    ),
    (
        "table.exec.async-lookup.buffer-capacity",
        "`100`",
        "Maximum number of keys that a [lookup join](lookup.md) subtask requests concurrently",
    ),
    ("table.exec.async-lookup.timeout", "`3 min`", "Timeout for looking up one key, including retries"),
    (
        "table.exec.async-lookup.output-mode",
        "`ORDERED`",
        "`ALLOW_UNORDERED` is accepted, but the output remains ordered",
    ),
];

const STATE: &[SettingEntry] = &[
    ("state.backend", "`memory`", "Use `rocksdb` for [state](../operate/state.md) that does not fit in memory"),
    ("state.backend.type", "`hashmap`", "Flink's name for `state.backend`, which takes precedence"),
    ("table.exec.state.ttl", "off", "Time to live (TTL) of state; `0 s` keeps state forever"),
    (
        "worker.memory",
        "half of the machine's memory, at most 4 GiB",
        "State memory for `efctl run`, such as `512 mb` or `50 %`; `--memory` overrides it. A cluster's workers use \
         their own `--memory`",
    ),
    (
        "execution.state-recovery.path",
        "",
        "Absolute path or URL of the savepoint that a new job starts from, unless it resumes other state. An empty \
         value means none",
    ),
    ("execution.savepoint.path", "", "Flink 1's name for `execution.state-recovery.path`"),
    (
        "execution.state-recovery.ignore-unclaimed-state",
        "`false`",
        "If `true`, [changed SQL](../operate/state.md#changing-the-sql-of-a-job) may discard state, as with \
         `--allow-non-restored-state`",
    ),
];

const CHECKPOINTS: &[SettingEntry] = &[
    (
        "execution.checkpointing.interval",
        "`10 s`",
        "Time between the starts of two checkpoints. `0 s` disables them, except in jobs with sites or bridges. With \
         a camera, the default is `1 s`",
    ),
    (
        "execution.checkpointing.idle-interval",
        "1 h at gateways and devices, otherwise usually 10 min",
        "The interval [while no rows flow](../operate/jobs.md#idle-jobs); `0 s` keeps the normal interval",
    ),
    (
        "execution.checkpointing.min-pause",
        "`0 s`",
        "Minimum time between the end of one checkpoint and the start of the next",
    ),
    ("execution.checkpointing.timeout", "`10 min`", "A checkpoint that takes longer fails"),
    (
        "execution.checkpointing.tolerable-failed-checkpoints",
        "`0`",
        "Consecutive checkpoint failures to tolerate; one more fails the job. Unlimited in a job's parts at sites, and \
         by default in jobs with a bridge sink",
    ),
    (
        "execution.checkpointing.num-retained",
        "`1`",
        "Number of checkpoints to retain. In a job's parts at sites, the default is 3",
    ),
    ("state.checkpoints.num-retained", "`1`", "Flink 1's name for `execution.checkpointing.num-retained`"),
    (
        "execution.checkpointing.dir",
        "the cluster's `--state-dir`",
        "Directory or URL of this job's checkpoints, in a cluster",
    ),
    (
        "execution.checkpointing.savepoint-dir",
        "beside the checkpoints",
        "Directory or URL of this job's savepoints, in a cluster",
    ),
    ("execution.checkpointing.mode", "`EXACTLY_ONCE`", "No other value is accepted"),
    ("execution.checkpointing.max-concurrent-checkpoints", "`1`", "No other value is accepted"),
];

const OBJECT_STORES: &[SettingEntry] = &[
    ("state.store.endpoint", "the provider's", "Endpoint of a compatible store, such as `http://127.0.0.1:9000`"),
    ("state.store.region", "the provider's", "Region of the bucket"),
    ("state.store.allow-http", "`false`", "Whether connections to remote hosts may be unencrypted"),
    (
        "state.store.access-key",
        "from the environment",
        "Where the coordinator and each worker read the S3 access key: `env:NAME` or `file:PATH`",
    ),
    (
        "state.store.secret-key",
        "from the environment",
        "Where the coordinator and each worker read the S3 secret key, Azure's account key or Google's service account: `env:NAME` or `file:PATH`",
    ),
    ("state.store.account", "from the URL", "The Azure storage account"),
    ("state.store.request-timeout", "`60 s`", "How long to wait for a response, in addition to the transfer time"),
    ("state.store.retry-timeout", "`2 min`", "How long to keep retrying a request"),
];

const RESTARTS: &[SettingEntry] = &[
    ("restart-strategy.type", "`exponential-delay`", "`exponential-delay`, `fixed-delay` or `none`"),
    ("restart-strategy.exponential-delay.initial-backoff", "`1 s`", "Delay before the first restart"),
    ("restart-strategy.exponential-delay.max-backoff", "`1 min`", "Maximum delay between restarts"),
    (
        "restart-strategy.exponential-delay.backoff-multiplier",
        "`1.5`",
        "Factor by which the restart delay grows with each restart",
    ),
    (
        "restart-strategy.exponential-delay.jitter-factor",
        "`0.1`",
        "Random variation as a fraction of the restart delay, so that jobs do not restart simultaneously",
    ),
    (
        "restart-strategy.exponential-delay.reset-backoff-threshold",
        "`1 h`",
        "The restart delay is reset after this long without a failure",
    ),
    (
        "restart-strategy.exponential-delay.attempts-before-reset-backoff",
        "`infinite`",
        "Number of restarts since the last reset before the job fails permanently",
    ),
    ("restart-strategy.fixed-delay.attempts", "`1`", "Maximum number of restarts in the job's lifetime"),
    ("restart-strategy.fixed-delay.delay", "`1 s`", "Delay before each restart"),
];

const SCHEDULING: &[SettingEntry] = &[
    ("priority", "`normal`", "The job's claim on slots, CPU time and disk space: `high`, `normal` or `low`"),
    ("isolation", "`none`", "With `worker`, the job's workers run no other job"),
    ("autoscale", "`off`", "`on` rescales the job automatically; `advise` only reports what it would do"),
    ("autoscale.min-parallelism", "`1`", "The lowest parallelism"),
    ("autoscale.max-parallelism", "`32`", "The highest parallelism; by default at least the lowest"),
    (
        "autoscale.target-lag",
        "`30 s`",
        "If the job needs longer than this to read the backlog of its sources, it gets extra subtasks to catch up",
    ),
    (
        "autoscale.target-utilization",
        "`0.7`",
        "How busy the busiest subtask should be after a rescale, from 0.1 to 0.85",
    ),
    (
        "autoscale.metrics-window",
        "`15 s`",
        "How long metrics are collected before each decision, from `3 s` to `10 min`",
    ),
    (
        "autoscale.scale-down-delay",
        "`10 min`",
        "How long the job must have needed fewer subtasks before it is scaled down",
    ),
];

const TIERS_AND_NETWORK: &[SettingEntry] = &[
    (
        "tier",
        "any",
        "Worker [tier](../operate/cluster.md#tiers-and-sites) for operators, unless table options set their location",
    ),
    (
        "table.optimizer.merge-tier",
        "",
        "`regional` or `gateway`: the sites of this tier [merge the partial \
         aggregates](../guides/edge.md#the-regional-tier) of their descendants",
    ),
    (
        "exchange.compression",
        "`auto`",
        "Compression of rows sent between workers: `none`, `lz4` or `zstd`. `auto` uses `lz4` between machines and \
         `none` within a machine",
    ),
    (
        "taskmanager.network.memory.buffer-debloat.enabled",
        "`true`",
        "Enables [buffer debloating](../operate/state.md#checkpoints-under-backpressure). Unlike in Flink, it is on \
         by default",
    ),
    (
        "taskmanager.network.memory.buffer-debloat.target",
        "`1 s`",
        "Debloating limits the rows in flight between two tasks to this much processing time",
    ),
];

pub fn list_settings() -> impl Iterator<Item = SettingEntry> {
    SECTIONS.iter().flat_map(|(_, entries)| entries.iter().copied())
}
