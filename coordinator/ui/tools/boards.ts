// The two Grafana dashboards. A test runs each of their queries against a real Prometheus.

type Query = [expression: string, legend: string];

interface Panel {
  type: "stat" | "timeseries" | "table";
  title: string;
  unit: string;
  queries: Query[];
}

const stat = (title: string, unit: string, expression: string): Panel => ({
  type: "stat",
  title,
  unit,
  queries: [[expression, title]],
});
const chart = (title: string, unit: string, ...queries: Query[]): Panel => ({
  type: "timeseries",
  title,
  unit,
  queries,
});
const table = (title: string, expression: string): Panel => ({
  type: "table",
  title,
  unit: "none",
  queries: [[expression, ""]],
});

const datasource = { type: "prometheus", uid: "$source" };

/** Widths and heights, on Grafana's grid of 24 columns. */
const SIZES = { stat: [4, 4], timeseries: [8, 8], table: [24, 6] } as const;

function board(uid: string, title: string, variables: object[], panels: Panel[]): object {
  let [x, y, rowHeight] = [0, 0, 0];
  const placed = panels.map(({ type, title, unit, queries }, index) => {
    const [w, h] = SIZES[type];
    if (x + w > 24) [x, y] = [0, y + rowHeight];
    [x, rowHeight] = [x + w, h];
    const instant = type !== "timeseries";
    const format = type === "table" ? "table" : "time_series";
    return {
      id: index + 1,
      type,
      title,
      datasource,
      gridPos: { x: x - w, y, w, h },
      fieldConfig: {
        defaults: { unit, min: 0, color: { mode: instant ? "fixed" : "palette-classic", fixedColor: "text" } },
        overrides: [],
      },
      transformations:
        type === "table" ? [{ id: "organize", options: { excludeByName: { Time: true, Value: true } } }] : [],
      targets: queries.map(([expr, legendFormat], at) => ({
        refId: "ABCD"[at],
        datasource,
        expr,
        legendFormat,
        instant,
        range: !instant,
        format,
      })),
    };
  });
  const source = { name: "source", label: "Prometheus", type: "datasource", query: "prometheus" };
  return {
    uid,
    title,
    tags: ["edgeflow"],
    schemaVersion: 39,
    refresh: "30s",
    time: { from: "now-1h", to: "now" },
    links: [{ type: "dashboards", tags: ["edgeflow"], title: "EdgeFlow" }],
    templating: { list: [source, ...variables] },
    panels: placed,
  };
}

const rate = (series: string): string => `rate(${series}[$__rate_interval])`;

const cluster = board(
  "edgeflow-cluster",
  "EdgeFlow: cluster",
  [],
  [
    stat("Jobs running", "none", 'sum(edgeflow_jobs{state="RUNNING"})'),
    stat("Workers ready", "none", "sum(edgeflow_worker_up)"),
    stat("Slots free", "none", "sum(edgeflow_slots_free)"),
    stat("Sites offline", "none", "count(edgeflow_site_up == 0) or vector(0)"),
    stat("Critical findings", "none", 'count(edgeflow_finding{severity="critical"}) or vector(0)'),
    stat(
      "Next certificate expires in",
      "s",
      "min(edgeflow_member_certificate_expiry_seconds or edgeflow_coordinator_certificate_expiry_seconds) - time()",
    ),
    table("Needs attention: `efctl why` suggests fixes", "max by (severity, about, name, kind) (edgeflow_finding)"),
    chart("Rows read, busiest jobs", "rps", [
      `topk(10, sum by (name) (${rate("edgeflow_job_rows_in_total")}))`,
      "{{name}}",
    ]),
    chart("Jobs by state", "none", ["sum by (state) (edgeflow_jobs)", "{{state}}"]),
    chart("Age of the last checkpoint", "s", [
      "topk(10, max by (name) (edgeflow_job_last_checkpoint_age_seconds))",
      "{{name}}",
    ]),
    chart("Workers: CPU cores", "none", ["topk(10, edgeflow_worker_cpu_cores)", "{{worker}}"]),
    chart("Workers: memory", "bytes", ["topk(10, edgeflow_worker_resident_memory_bytes)", "{{worker}}"]),
    chart(
      "Slots",
      "none",
      ["sum by (tier) (edgeflow_slots)", "{{tier}}: all"],
      ["sum by (tier) (edgeflow_slots_free)", "{{tier}}: free"],
    ),
    chart("Sites: backlog", "bytes", ["topk(10, edgeflow_site_backlog_bytes)", "{{site}}"]),
    chart("Sites: age of the oldest buffered row", "s", ["topk(10, edgeflow_site_backlog_age_seconds)", "{{site}}"]),
    chart("Sites: least free disk", "bytes", ["bottomk(10, edgeflow_site_free_bytes)", "{{site}}"]),
    chart("Coordinator: CPU cores", "none", [rate("edgeflow_coordinator_cpu_seconds_total"), "cores"]),
    chart(
      "Coordinator: memory and free disk",
      "bytes",
      ["edgeflow_coordinator_resident_memory_bytes", "memory"],
      ["edgeflow_coordinator_disk_free_bytes", "free disk"],
    ),
    chart("Replicated log: synced write latency", "s", [
      `${rate("edgeflow_raft_sync_seconds_total")} / ${rate("edgeflow_raft_synced_writes_total")}`,
      "mean",
    ]),
  ],
);

const ofJob = (figure: string): string => `edgeflow_${figure}{name="$job"}`;
const byOperator = (figure: string): Query => [
  `sum by (operator) (${rate(ofJob(`operator_${figure}`))})`,
  "{{operator}}",
];
const level = (figure: string): Query => [`max by (operator) (${ofJob(`operator_${figure}`)})`, "{{operator}}"];
const last = (figure: string, legend: string): Query => [`max(${ofJob(`job_last_checkpoint_${figure}`)})`, legend];
const lost = (rows: string): Query => [`sum(${rate(ofJob(`job_${rows}_rows_total`))})`, rows];

const names = {
  name: "job",
  label: "Job",
  type: "query",
  datasource,
  refresh: 2,
  sort: 1,
  query: "label_values(edgeflow_job_rows_in_total, name)",
};

const job = board(
  "edgeflow-job",
  "EdgeFlow: job",
  [names],
  [
    stat("Rows read", "rps", `sum(${rate(ofJob("job_rows_in_total"))})`),
    stat("Rows written", "rps", `sum(${rate(ofJob("job_rows_out_total"))})`),
    stat("Busiest subtask", "percentunit", `max(${ofJob("operator_busiest_subtask_ratio")})`),
    stat("Event-time lag", "s", `max(${ofJob("job_event_time_lag_seconds")})`),
    stat("Last checkpoint age", "s", `min(${ofJob("job_last_checkpoint_age_seconds")})`),
    stat("Restarts in time range", "none", `round(sum(increase(${ofJob("job_restarts_total")}[$__range])))`),
    chart("Busiest subtask of each task", "percentunit", level("busiest_subtask_ratio")),
    chart("Blocked subtasks of each task", "none", byOperator("blocked_seconds_total")),
    chart("Stall reason", "none", [`max by (for) (${ofJob("job_waiting")})`, "{{for}}"]),
    chart("Rows into each operator", "rps", byOperator("rows_in_total")),
    chart("Source backlog (rows)", "none", level("waiting_rows")),
    chart("Event-time lag by operator", "s", level("event_time_lag_seconds")),
    chart(
      "Checkpoint: duration",
      "s",
      last("duration_seconds", "all"),
      last("alignment_seconds", "align"),
      last("snapshot_seconds", "snapshot"),
      last("upload_seconds", "upload"),
    ),
    chart("Checkpoint: size", "bytes", last("size_bytes", "all"), last("new_bytes", "new")),
    chart("Failed checkpoints", "ops", [`sum(${rate(ofJob("job_checkpoints_failed_total"))})`, "failed"]),
    chart("State in the last checkpoint", "bytes", level("state_bytes")),
    chart("State in memory", "bytes", level("memory_bytes")),
    chart("Late, bad, dropped and lost rows", "rps", lost("late"), lost("bad"), lost("dropped"), lost("lost")),
  ],
);

export const BOARDS = { cluster, job };
