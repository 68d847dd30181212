// Made from proto/proto by `npm run build`.

export interface Backlog {
  rows: number;
  bytes: number;
  since_ms: number;
  limit_bytes: number;
  dropped_rows: number;
  rows_per_hour: number;
  bytes_per_hour: number;
}

export interface Caller {
  name: string;
  role: string;
  jobs: string[];
  cluster: string;
  single_job: boolean;
}

export interface CancelJobRequest {
  job: string;
  dry_run: boolean;
  accept_losses: string[];
  force: boolean;
}

export interface CancelJobResponse {
  job: string;
  lost: string;
  losses: ListedLoss[];
}

export interface ChangeModelRequest {
  model: string;
  action: string;
  version: number;
  alias: string;
  options: Record<string, string>;
  reason: string;
  dry_run: boolean;
}

export interface Chart {
  name: string;
  at_ms: number[];
  values: number[];
}

export interface Charts {
  charts: Chart[];
}

export interface Checkpoint {
  epoch: number;
  state: string;
  cause: string;
  triggered_at_ms: number;
  duration_ms: number;
  bytes: number;
  new_bytes: number;
  retained: boolean;
  path: string;
  reason: string;
}

export interface CheckpointCounts {
  completed: number;
  failed: number;
  in_flight: number;
}

export interface ClusterResponse {
  version: string;
  term: number;
  started_at_ms: number;
  state: string;
}

export interface ComparedAlgorithm {
  name: string;
  loss: number;
  chosen: boolean;
}

export interface Contents {
  windows: number;
  keys: number;
  rows: number;
  at_least: boolean;
}

export interface Coordinator {
  name: string;
  role: string;
  state: string;
  behind: number;
  version: string;
  seen_at_ms: number;
  address: string;
  feature_level: number;
  reason: string;
  health: CoordinatorHealth | null;
}

export interface CoordinatorHealth {
  disk_free_bytes: number;
  disk_size_bytes: number;
  certificate_issued_at_ms: number;
  certificate_expires_at_ms: number;
  store_failures: number;
}

export interface CordonWorkerRequest {
  worker: string;
  cordoned: boolean;
  dry_run: boolean;
}

export interface CreateSavepointRequest {
  job: string;
  directory: string;
  dry_run: boolean;
}

export interface CurrentTable {
  rows: string[];
  complete: boolean;
  pending: boolean;
  notice: string;
}

export interface DrainWorkerResponse {
  worker: Worker | null;
  jobs: string[];
}

export interface ExplainRequest {
  sql: string;
  name: string;
  vars: Record<string, string>;
  parallelism: number | null;
  format: string;
  models: Record<string, number[]>;
}

export interface ExplainResponse {
  text: string;
}

export interface Failure {
  at_ms: number;
  first_at_ms: number;
  times: number;
  worker: string;
  operator: string;
  message: string;
  causes: string[];
  restored_epoch: number | null;
  is_final: boolean;
}

export interface Failures {
  failures: Failure[];
}

export interface FeatureProfile {
  name: string;
  edges: number[];
  shares: number[];
}

export interface Finding {
  kind: string;
  severity: string;
  about: string;
  id: string;
  name: string;
  text: string;
  mend: string;
  commands: string[];
  operator: string;
  subtask: number | null;
}

export interface Findings {
  findings: Finding[];
  more: number;
}

export interface Fleet {
  sites: SiteRow[];
}

export interface GraphEdge {
  from: string;
  to: string;
  exchange: string;
  description: string;
}

export interface GraphOperator {
  id: string;
  name: string;
  kind: string;
  description: string;
  table: string;
  rows_in_per_second: number | null;
  rows_out_per_second: number | null;
  busy_ms: number | null;
  watermark_ms: number | null;
  counters: Record<string, number>;
  state_bytes: number;
}

export interface GraphTask {
  id: string;
  operators: string[];
  parallelism: number;
  time: TaskTime | null;
  subtask: number;
  skew: number | null;
}

export interface HistoryResponse {
  changes: ModelChange[];
}

export interface Holding {
  operator: string;
  holds: Contents | null;
}

export interface Holdings {
  operators: Holding[];
}

export interface Job {
  id: string;
  name: string;
  state: string;
  reason: string;
  parallelism: number;
  submitted_at_ms: number;
  since_ms: number;
  ended_at_ms: number;
  restarts: number;
  last_checkpoint: number;
  last_checkpoint_at_ms: number;
  rows_in: number;
  rows_out: number;
  rows_in_per_second: number;
  rows_out_per_second: number;
  cause: string;
  workers: number;
  revision: number;
  replacement: Replacement | null;
  part: Part | null;
  sites: number;
  sites_running: number;
  waits: string;
  losses: Losses | null;
  event_time_ms: number | null;
  kept_losses: Losses | null;
  holdings: Holdings | null;
  counters: Record<string, number>;
  time: TaskTime | null;
  copies: TableCopy[];
}

export interface JobDescription {
  job: Job | null;
  plan: string;
  operators: OperatorStatus[];
  checkpoints: CheckpointCounts | null;
  events: JobEvent[];
  sql: string;
  config: Record<string, string>;
  restored_from: string;
  backlog: Backlog | null;
  slowest: SlowestTask | null;
  vars: Record<string, string>;
  guarantees: PathGuarantee[];
}

export interface JobEvent {
  at_ms: number;
  sequence: number;
  kind: string;
  message: string;
}

export interface JobEvents {
  events: JobEvent[];
}

export interface JobGraph {
  job: string;
  findings: Finding[];
  tasks: GraphTask[];
  operators: GraphOperator[];
  edges: GraphEdge[];
  sites: SiteRow[];
  refusals: Record<string, string>;
  checkpoint_interval_ms: number | null;
  max_parallelism: number;
}

export interface JobResults {
  job: string;
  state: string;
  has_ended: boolean;
  tables: TableResult[];
  notice: string;
}

export interface JobRow {
  id: string;
  name: string;
  state: string;
  severity: string;
  finding: string;
  parallelism: number;
  subtasks: number;
  submitted_at_ms: number;
  since_ms: number;
  restarts: number;
  last_checkpoint_at_ms: number;
  rows_in_per_second: number | null;
  rows_out_per_second: number | null;
  busy_ms: number | null;
}

export interface ListCheckpointsResponse {
  checkpoints: Checkpoint[];
}

export interface ListCoordinatorsResponse {
  coordinators: Coordinator[];
  leader: string;
  tolerated_failures: number;
  answered_by: string;
}

export interface ListJobsResponse {
  jobs: Job[];
}

export interface ListModelsResponse {
  models: ModelDescription[];
}

export interface ListSavepointsResponse {
  savepoints: Savepoint[];
}

export interface ListSitesResponse {
  sites: Site[];
  deleted: string[];
}

export interface ListWorkersResponse {
  workers: Worker[];
  pools: WorkerPool[];
}

export interface ListedLoss {
  text: string;
  code: string;
  accepted: boolean;
  is_operator_state: boolean;
}

export interface LogLine {
  at_ms: number;
  worker: string;
  level: string;
  message: string;
}

export interface LogLines {
  lines: LogLine[];
}

export interface Losses {
  late_rows: number;
  bad_rows: number;
  dropped_rows: number;
  lost_rows: number;
  said: string[];
  others: Record<string, number>;
  model_warnings: string[];
  first_bad_row: string;
  first_bad_field: string;
  counted_since_ms: number;
}

export interface ModelChange {
  number: number;
  at_ms: number;
  by: string;
  kind: string;
  message: string;
  state: ModelState | null;
}

export interface ModelDescription {
  name: string;
  versions: ModelVersion[];
  change: ModelChange | null;
  uses: ModelUse[];
  tallies: Tally[];
  waits: string;
}

export interface ModelState {
  aliases: Record<string, number>;
  earlier: number[];
  rollout: Rollout | null;
  learned: number;
  withdrawn: number;
  learner_paused: boolean;
  held_back: string;
  rolled_back: number;
}

export interface ModelUse {
  model: string;
  reference: string;
  job: string;
  site: string;
  version: number;
  candidate: number;
  share: number;
  generation: number;
  since_epoch: number;
  state: string;
  reason: string;
  refused_rollout: number;
  scores: boolean;
  refused_version: number;
}

export interface ModelVersion {
  model: string;
  number: number;
  sha256: string;
  bytes: number;
  at_ms: number;
  by: string;
  source: string;
  checkpoint: string;
  signature: string;
  profile: FeatureProfile[];
  metrics: Record<string, number>;
  window_end_ms: number;
  parameters: number[];
  compared: ComparedAlgorithm[];
  constant: number[];
}

export interface OperatorStatus {
  id: string;
  name: string;
  parallelism: number;
  rows_in: number;
  rows_out: number;
  bytes: number;
  late_rows: number;
  dropped_rows: number;
  error_rows: number;
  watermark_ms: number | null;
  memory_bytes: number;
  workers: string[];
  counters: Record<string, number>;
  time: TaskTime | null;
  state_bytes: number;
  runtimes: string[];
}

export interface Overview {
  cluster: ClusterResponse | null;
  tier: string;
  site: string;
  jobs: Record<string, number>;
  workers: number;
  workers_ready: number;
  slots: number;
  slots_free: number;
  sites: number;
  sites_connected: number;
  rows_in_per_second: number;
  rows_out_per_second: number;
  findings: Findings | null;
  job_rows: JobRow[];
}

export interface Part {
  job: string;
  tiers: string[];
  slices: boolean;
  bridges: number;
  version: string;
  continued: Record<string, number>;
  columns: Record<string, string>;
}

export interface PathGuarantee {
  source: string;
  sink: string;
  guarantee: string;
  weakest_link: string;
  remedy: string;
}

export interface RecentRows {
  rows: string[];
  changelog: boolean;
  series: string;
  first: number;
  skipped: number;
  total: number;
}

export interface Replacement {
  revision: number;
  state: string;
  reason: string;
}

export interface RescaleJobRequest {
  job: string;
  parallelism: number | null;
  operators: Record<string, number>;
  dry_run: boolean;
}

export interface RescaleJobResponse {
  job: string;
  operators: Rescaled[];
  restarting: number;
  untouched: number;
}

export interface Rescaled {
  id: string;
  name: string;
  old_parallelism: number;
  new_parallelism: number;
}

export interface ResultColumn {
  name: string;
  sql_type: string;
  withheld: boolean;
}

export interface Rollout {
  id: number;
  candidate: number;
  plan: RolloutPlan | null;
  stage: number;
  since_ms: number;
  judged: Record<string, number>;
  site_buckets: number;
}

export interface RolloutPlan {
  stages: Stage[];
  every_ms: number;
  min_rows: number;
  guards: string[];
  harm: number;
  holds: boolean;
}

export interface Savepoint {
  id: string;
  job: string;
  job_name: string;
  state: string;
  path: string;
  reason: string;
  created_at_ms: number;
  completed_at_ms: number;
  bytes: number;
  epoch: number;
}

export interface Site {
  name: string;
  state: string;
  tier: string;
  labels: Record<string, string>;
  version: string;
  seen_at_ms: number;
  jobs: SiteJob[];
  free_bytes: number;
  tiers: string[];
  below: SiteBelow[];
  parent: string;
  release: SiteRelease | null;
  clock_offset_ms: number;
}

export interface SiteBelow {
  name: string;
  tier: string;
  labels: Record<string, string>;
}

export interface SiteJob {
  job: string;
  name: string;
  wanted: number;
  revision: number;
  state: string;
  reason: string;
  backlog: Backlog | null;
  losses: Losses | null;
  counted: Losses | null;
  kept: Losses | null;
  waits: string;
  holdings: Holdings | null;
  copies: TableCopy[];
}

export interface SiteLogLine {
  site: string;
  at_ms: number;
  level: string;
  message: string;
}

export interface SiteLogLines {
  lines: SiteLogLine[];
  upto: number;
}

export interface SiteRelease {
  version: string;
  upgrade: string;
  target: string;
  stage: string;
  reason: string;
}

export interface SiteRow {
  name: string;
  tier: string;
  state: string;
  parent: string;
  labels: Record<string, string>;
  version: string;
  away_since_ms: number;
  jobs: number;
  jobs_running: number;
  backlog: Backlog | null;
  is_estimated: boolean;
  full_at_ms: number | null;
  free_bytes: number | null;
  reason: string;
}

export interface SlowestTask {
  epoch: number;
  operator: string;
  name: string;
  index: number;
  parts: Record<string, number>;
}

export interface Span {
  name: string;
  start_ms: number;
  end_ms: number;
  operator: string;
  operator_name: string;
  subtask: number;
}

export interface Stage {
  share: number;
  sites: string;
}

export interface StateMapping {
  operator: string;
  name: string;
  old_parallelism: number;
  new_parallelism: number;
  bytes: number;
  starts_empty: boolean;
  holds: Contents | null;
  gone: string[];
  fresh: string[];
  refiltered: boolean;
  site: string;
  away: boolean;
}

export interface StopJobRequest {
  job: string;
  savepoint: string | null;
  drain: boolean;
  dry_run: boolean;
  force: boolean;
}

export interface StopJobResponse {
  job: string;
  savepoint: string;
}

export interface SubmitRequest {
  sql: string;
  name: string;
  vars: Record<string, string>;
  parallelism: number | null;
  from_savepoint: string;
  allow_non_restored_state: boolean;
  dry_run: boolean;
  models: Record<string, number[]>;
  replace: string;
  part: Part | null;
  resume: string;
  accept_losses: string[];
  fresh: boolean;
  expected_revision: number;
}

export interface SubmitResponse {
  job: string;
  name: string;
  plan: string;
  mapping: StateMapping[];
  notices: string[];
  revision: number;
  unchanged: boolean;
  at_sites: StateMapping[];
  losses: ListedLoss[];
}

export interface SubtaskRow {
  index: number;
  worker: string;
  rows_in: number;
  rows_out: number;
  rows_in_per_second: number | null;
  rows_out_per_second: number | null;
  time: TaskTime | null;
  watermark_ms: number | null;
  memory_bytes: number;
}

export interface Subtasks {
  subtasks: SubtaskRow[];
}

export interface TableColumn {
  name: string;
  sql_type: string;
}

export interface TableCopy {
  table: string;
  rows: number;
  checksum: string;
  changed_ms: number;
  current_until_ms: number;
}

export interface TableResult {
  operator: string;
  table: string;
  columns: ResultColumn[];
  recent: RecentRows | null;
  current: CurrentTable | null;
}

export interface TableRows {
  operator: string;
  table: string;
  columns: TableColumn[];
  changelog: boolean;
  rows: string[];
  first: number;
  skipped: number;
}

export interface Tally {
  model: string;
  version: number;
  guard: string;
  rows: number;
  bad: number;
  rollout: number;
  rollout_rows: number;
  rollout_bad: number;
  periods: TallyPeriod[];
  period_bits: number;
}

export interface TallyPeriod {
  index: number;
  rows: number;
  bad: number;
}

export interface TaskTime {
  busy_ms: number;
  idle_ms: number;
  blocked_ms: number;
}

export interface Trace {
  id: string;
  kind: string;
  job: string;
  job_name: string;
  epoch: number;
  request: string;
  start_ms: number;
  end_ms: number;
  error: string;
  spans: Span[];
}

export interface Traces {
  traces: Trace[];
}

export interface TriggerCheckpointResponse {
  job: string;
}

export interface Worker {
  id: string;
  state: string;
  tier: string;
  site: string;
  labels: Record<string, string>;
  slots: number;
  slots_free: number;
  memory_bytes: number;
  resident_bytes: number;
  cpu_millis: number;
  tasks: number;
  cordoned: boolean;
  seen_at_ms: number;
  data_address: string;
  version: string;
  rows_in_per_second: number;
}

export interface WorkerDescription {
  worker: Worker | null;
  tasks: WorkerTask[];
}

export interface WorkerPool {
  name: string;
  slots: number;
  slots_wanted: number;
}

export interface WorkerTask {
  job: string;
  job_name: string;
  task: string;
  index: number;
}
