// The tab with a job's graph: the load of each operator, the subtasks of the chosen one, its sites, and its last hour.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { path } from "../../api/client";
import { now, useTopic } from "../../api/stream";
import type { GraphOperator, Job, JobGraph, SubtaskRow, Subtasks, TaskTime } from "../../api/types";
import { ago, count, duration, type Known, moment, NOTHING, percent, rate, size, words } from "../../format";
import { Graph } from "../../graph/job-graph";
import { caption } from "../../graph/names";
import { Card, Facts, Meter } from "../../parts/bits";
import { type Figure, History } from "../../parts/chart";
import { type Column, numbers, Table } from "../../parts/table";
import { href } from "../../route";
import { SiteTable } from "../sites";

const FIGURES: Figure[] = [
  { title: "Rows", series: { rows_in: "read", rows_out: "written" }, show: rate },
  { title: "Busiest task", series: { busy: "busy", blocked: "blocked" }, show: percent },
  { title: "Event-time lag", series: { lag_ms: "" }, show: duration, reaches: 1000, isOptional: true },
  { title: "Source backlog (rows)", series: { waiting_rows: "" }, show: count, isOptional: true },
];

const behind = (watermark: Known): string => (watermark == null ? NOTHING : duration(Math.max(now() - watermark, 0)));
const share = (time: TaskTime | null | undefined, part: keyof TaskTime): Known => time && time[part] / 1000;

/** Counters that are displayed separately. */
const PLACED = /^(rows_in|rows_out|memory_bytes|\w+_ms)$/;

function Operator({ graph, operator }: { graph: JobGraph; operator: GraphOperator }): JSX.Element {
  const subtasks = useTopic<Subtasks>(path`jobs/${graph.job}/operators/${operator.id}/subtasks`).value?.subtasks ?? [];
  const task = graph.tasks.find((task) => task.operators.includes(operator.id));
  const blamed = graph.findings.find((finding) => finding.operator === operator.id)?.subtask;
  const most = subtasks.reduce((most, row) => Math.max(most, row.rows_in_per_second ?? 0), 0);
  const columns: Column<SubtaskRow>[] = [
    {
      name: "Subtask",
      value: (row) => row.index,
      show: (row) => (row.index === blamed ? <b>{row.index} (hot)</b> : row.index),
    },
    {
      name: "Worker",
      value: (row) => row.worker,
      show: (row) => row.worker && <a href={href("workers", row.worker)}>{row.worker}</a>,
    },
    {
      name: "Rows in",
      value: (row) => row.rows_in_per_second,
      show: (row) => (
        <Meter
          share={most && (row.rows_in_per_second ?? 0) / most}
          text={rate(row.rows_in_per_second)}
          severity={row.index === blamed ? "warning" : ""}
        />
      ),
    },
    numbers("Busy", (row) => share(row.time, "busy_ms"), percent),
    numbers("Blocked", (row) => share(row.time, "blocked_ms"), percent),
    numbers("Idle", (row) => share(row.time, "idle_ms"), percent),
  ];
  const { counters } = operator;
  const others = Object.entries(counters).filter(([name]) => !PLACED.test(name));
  return (
    <Card title={operator.kind === "Calc" ? `Calc: ${caption(operator.description).title}` : operator.name}>
      <p class="description">
        <code>{operator.description}</code>
      </p>
      <Facts
        facts={[
          ["Rows in", `${count(counters.rows_in ?? 0)} · ${rate(operator.rows_in_per_second)}`],
          ["Rows out", `${count(counters.rows_out ?? 0)} · ${rate(operator.rows_out_per_second)}`],
          ["Task skew", task?.skew ? `${task.skew.toFixed(1)} × the mean` : ""],
          ["Watermark", moment(operator.watermark_ms)],
          ["Watermark lag", behind(operator.watermark_ms)],
          ["State", `${size(counters.memory_bytes ?? 0)} in memory · ${size(operator.state_bytes)} stored`],
          ...others.map(([name, value]): [string, string] => [
            words(name),
            name.endsWith("bytes") ? size(value) : count(value),
          ]),
        ]}
      />
      <Table
        label="Subtasks"
        rows={[...subtasks.filter((row) => row.index === blamed), ...subtasks.filter((row) => row.index !== blamed)]}
        columns={columns}
        id={(row) => row.index}
        isMarked={(row) => row.index === blamed}
        empty="Loading…"
        pageRows={8}
      />
    </Card>
  );
}

const REFUSALS: Column<[string, string]>[] = [
  { name: "Worker", value: ([id]) => id, show: ([id]) => <a href={href("workers", id)}>{id}</a> },
  { name: "Reason", kind: "text", value: ([, reason]) => reason },
];

export function Load({ job, graph }: { job: Job; graph: JobGraph }): JSX.Element {
  const [chosen, choose] = useState("");
  const find = (id: string | undefined): GraphOperator | undefined =>
    graph.operators.find((operator) => operator.id === id);
  const operator =
    find(chosen) ?? find(graph.findings.find((finding) => finding.operator)?.operator) ?? graph.operators[0];
  const refusals = Object.entries(graph.refusals);
  return (
    <>
      {refusals.length > 0 && (
        <Card title="Why the job cannot be scheduled">
          <Table label="Workers" rows={refusals} columns={REFUSALS} empty="" />
        </Card>
      )}
      {graph.sites.length > 0 && (
        <Card title="Sites">
          <SiteTable sites={graph.sites} pageRows={5} />
        </Card>
      )}
      {operator && (
        <>
          <Card title="Operators" actions={<span class="muted">Each outline is one task</span>}>
            <Graph graph={graph} selected={operator.id} select={choose} />
          </Card>
          <Operator key={operator.id} graph={graph} operator={operator} />
          <Facts
            tiles
            facts={[
              ["Rows read", count(job.rows_in)],
              ["Rows written", count(job.rows_out)],
              ["Restarts", job.restarts],
              ["Last checkpoint", ago(job.last_checkpoint_at_ms)],
            ]}
          />
          <History topic={path`jobs/${job.id}/charts`} figures={FIGURES} job={job.id} />
        </>
      )}
    </>
  );
}
