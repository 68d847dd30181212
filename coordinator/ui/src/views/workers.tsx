// The worker list, and the worker view with its tasks.

import type { JSX } from "preact";
import { mayOperate, path, post } from "../api/client";
import { useTopic } from "../api/stream";
import type { Worker as Described, ListWorkersResponse, WorkerDescription, WorkerTask } from "../api/types";
import { ago, count, NOTHING, pairs, rate, size } from "../format";
import { Action } from "../parts/action";
import { Badge, Card, Facts, Meter, Title, Waiting } from "../parts/bits";
import { type Column, numbers, Table } from "../parts/table";
import { href } from "../route";
import { Coordinators } from "./coordinators";

const state = (worker: Described): string => (worker.cordoned && worker.state === "READY" ? "CORDONED" : worker.state);
const taken = (worker: Described): number => worker.slots - worker.slots_free;

/** Hides the stale metrics of a lost worker. */
const live = (figure: (worker: Described) => number) => (worker: Described) =>
  worker.state === "READY" ? figure(worker) : null;
const [cores, memory, rows] = [
  live((it) => it.cpu_millis / 1000),
  live((it) => it.resident_bytes),
  live((it) => it.rows_in_per_second),
];

const COLUMNS: Column<Described>[] = [
  { name: "Worker", value: (it) => it.id, show: (it) => <a href={href("workers", it.id)}>{it.id}</a> },
  { name: "State", value: state, show: (it) => <Badge state={state(it)} /> },
  { name: "Tier", value: (it) => it.tier },
  { name: "Site", value: (it) => it.site || NOTHING },
  {
    name: "Slots used",
    value: taken,
    show: (it) => <Meter share={taken(it) / Math.max(it.slots, 1)} text={`${taken(it)} of ${it.slots}`} severity="" />,
  },
  numbers("Subtasks", (it) => it.tasks, count),
  numbers("Cores", cores, count),
  numbers("Memory", memory, size),
  numbers("Rows read", rows, rate),
  { name: "Version", value: (it) => it.version },
];

export function Workers(): JSX.Element {
  const topic = useTopic<ListWorkersResponse>("workers");
  const workers = [...(topic.value?.workers ?? [])].sort(
    (a, b) => Number(a.state === "READY") - Number(b.state === "READY"),
  );
  return (
    <>
      <Title text="Workers" />
      {topic.value ? (
        <Card title={`${workers.filter((it) => it.state === "READY").length} of ${workers.length} ready`}>
          <Table
            label="Workers"
            rows={workers}
            columns={COLUMNS}
            id={(it) => it.id}
            empty={
              <>
                No worker has connected. Start one with <code>ef-worker COORDINATOR</code>.
              </>
            }
          />
        </Card>
      ) : (
        <Waiting topic={topic} />
      )}
      <Coordinators />
    </>
  );
}

const TASKS: Column<WorkerTask>[] = [
  {
    name: "Job",
    kind: "text",
    value: (task) => task.job_name,
    show: (task) => <a href={href("jobs", task.job)}>{task.job_name}</a>,
  },
  { name: "Task", kind: "text", value: (task) => task.task },
  numbers("Subtask", (task) => task.index, String),
];

export function Worker({ id }: { id: string }): JSX.Element {
  const route = path`workers/${id}`;
  const topic = useTopic<WorkerDescription>(route);
  const worker = topic.value?.worker;
  if (!topic.value || !worker)
    return (
      <>
        <Title text={id} />
        <Waiting topic={topic} />
      </>
    );
  const label = worker.cordoned ? "Uncordon" : "Cordon";
  const actions = (
    <>
      <Action
        label={label}
        question={`${label} ${id}?`}
        run={() => post(`${route}/cordon`, { cordoned: !worker.cordoned })}
      >
        <p>
          {worker.cordoned
            ? "The worker accepts new tasks again."
            : "The worker accepts no new tasks. Its current tasks keep running."}
        </p>
      </Action>
      <Action label="Drain" question={`Drain ${id}?`} run={() => post(`${route}/drain`)}>
        <p>The worker is cordoned, and its tasks move to other workers at their next checkpoint.</p>
      </Action>
    </>
  );
  return (
    <>
      <Title text={id} actions={mayOperate(true) && actions}>
        <Badge state={state(worker)} />
      </Title>
      <Facts
        tiles
        facts={[
          ["Slots free", `${worker.slots_free} of ${worker.slots}`],
          ["Cores in use", count(cores(worker))],
          ["Memory", size(memory(worker))],
          ["Rows read", rate(rows(worker))],
        ]}
      />
      <Card title="Details">
        <Facts
          facts={[
            ["Tier", worker.tier],
            ["Site", worker.site],
            ["Labels", pairs(worker.labels)],
            ["Data address", worker.data_address],
            ["Memory for state", size(worker.memory_bytes)],
            ["Version", worker.version],
            ["Last heartbeat", ago(worker.seen_at_ms)],
          ]}
        />
      </Card>
      <Card title="Tasks">
        <Table label="Tasks" rows={topic.value.tasks} columns={TASKS} empty="The worker runs no task." />
      </Card>
    </>
  );
}
