// The tab with a job's checkpoints, the steps of one of them, and its savepoints.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { mayOperate, path, post } from "../../api/client";
import { useTopic } from "../../api/stream";
import type {
  Checkpoint,
  Job,
  JobDescription,
  JobGraph,
  ListCheckpointsResponse,
  ListSavepointsResponse,
  Savepoint,
  Traces,
} from "../../api/types";
import { ago, duration, moment, size } from "../../format";
import { Action } from "../../parts/action";
import { Badge, Card, Facts, Sentence } from "../../parts/bits";
import { type Figure, History } from "../../parts/chart";
import { type Column, numbers, Table } from "../../parts/table";
import { Waterfall } from "../../parts/waterfall";

const FIGURES: Figure[] = [
  { title: "Checkpoint duration", series: { checkpoint_ms: "" }, show: duration },
  { title: "Checkpoint size", series: { checkpoint_bytes: "" }, show: size },
];

const SAVEPOINTS: Column<Savepoint>[] = [
  { name: "Savepoint", value: (savepoint) => savepoint.id },
  { name: "State", value: (savepoint) => savepoint.state, show: (savepoint) => <Badge state={savepoint.state} /> },
  { name: "Taken", value: (savepoint) => moment(savepoint.created_at_ms) },
  numbers("Size", (savepoint) => savepoint.bytes, size),
  { name: "Path or error", kind: "text", value: (savepoint) => savepoint.reason || savepoint.path },
];

export function Checkpoints({
  description,
  job,
  graph,
}: {
  description: JobDescription;
  job: Job;
  graph: JobGraph;
}): JSX.Element {
  const route = path`jobs/${job.id}`;
  const checkpoints = useTopic<ListCheckpointsResponse>(`${route}/checkpoints`).value?.checkpoints ?? [];
  const savepoints = useTopic<ListSavepointsResponse>(path`savepoints?job=${job.id}`).value?.savepoints ?? [];
  const traces = useTopic<Traces>(`${route}/traces`).value?.traces.filter((trace) => trace.epoch > 0) ?? [];
  const [chosen, choose] = useState(0);
  // Tasks report their spans with the next heartbeat.
  const newest = traces.findLast((trace) => trace.error || (trace.end_ms && trace.spans.some((span) => span.operator)));
  const trace = traces.find((trace) => trace.epoch === chosen) ?? newest;
  const number = ({ epoch }: Checkpoint): JSX.Element | number =>
    traces.some((trace) => trace.epoch === epoch) ? (
      <button type="button" class="link" aria-label={`Steps of checkpoint ${epoch}`} onClick={() => choose(epoch)}>
        {epoch}
      </button>
    ) : (
      epoch
    );
  const columns: Column<Checkpoint>[] = [
    { name: "Checkpoint", value: (it) => it.epoch, show: number },
    { name: "State", value: (it) => it.state, show: (it) => <Badge state={it.state} /> },
    { name: "Cause", value: (it) => it.cause },
    { name: "Triggered", value: (it) => moment(it.triggered_at_ms) },
    numbers("Duration", (it) => (it.state === "IN_PROGRESS" ? null : it.duration_ms), duration),
    numbers("Size", (it) => (it.state === "COMPLETED" ? it.bytes : null), size),
    numbers("Incremental size", (it) => (it.state === "COMPLETED" ? it.new_bytes : null), size),
    {
      name: "Path or error",
      kind: "text",
      value: (it) => it.reason || it.path,
      show: (it) => (it.reason ? <Sentence text={it.reason} /> : it.path),
    },
  ];
  const mayAct = mayOperate() && job.state === "RUNNING" && graph.operators.length > 0;
  const checkpoint = (
    <Action label="Take a checkpoint" question="Take a checkpoint now?" run={() => post(`${route}/checkpoints`)}>
      <p>Sinks commit their rows when it completes.</p>
    </Action>
  );
  const savepoint = (
    <Action
      label="Take a savepoint"
      question="Take a savepoint?"
      run={(form) => post(`${route}/savepoints`, { directory: form.get("directory") })}
    >
      <p>The job keeps running. A savepoint is kept until you dispose of it.</p>
      <label>
        Directory or URL <input name="directory" placeholder="cluster default" />
      </label>
    </Action>
  );
  return (
    <>
      <Facts
        tiles
        facts={[
          ["Completed", description.checkpoints?.completed],
          ["Failed", description.checkpoints?.failed],
          ["Last", ago(job.last_checkpoint_at_ms)],
          ["Interval", duration(graph.checkpoint_interval_ms)],
        ]}
      />
      <History topic={`${route}/charts`} figures={FIGURES} job={job.id} />
      {trace && (
        <Card
          title={`Steps of checkpoint ${trace.epoch}`}
          actions={<span class="muted">The slowest subtask of each task</span>}
        >
          <Waterfall trace={trace} />
        </Card>
      )}
      <Card title="Checkpoints" actions={mayAct && checkpoint}>
        <Table
          label="Checkpoints"
          rows={[...checkpoints].reverse()}
          columns={columns}
          id={(it) => it.epoch}
          isMarked={(it) => it.epoch === trace?.epoch}
          empty="No checkpoint yet."
          pageRows={8}
        />
      </Card>
      <Card title="Savepoints" actions={mayAct && savepoint}>
        <Table label="Savepoints" rows={savepoints} columns={SAVEPOINTS} id={(it) => it.id} empty="No savepoint." />
      </Card>
    </>
  );
}
