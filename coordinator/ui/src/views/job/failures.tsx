// The tab with a job's failures and their causes, its events, and the log of its workers.

import type { JSX } from "preact";
import { path } from "../../api/client";
import { useTopic } from "../../api/stream";
import type { Failures as All, Failure, JobEvent, JobEvents, LogLine, LogLines } from "../../api/types";
import { moment, words } from "../../format";
import { Badge, Card, Sentence } from "../../parts/bits";
import { type Column, Table } from "../../parts/table";
import { href } from "../../route";

function after({ is_final, restored_epoch }: Failure): string {
  if (is_final) return "the job ended";
  if (restored_epoch === null) return "not restarted yet";
  return restored_epoch ? `resumed from checkpoint ${restored_epoch}` : "restarted without state";
}

const FAILURES: Column<Failure>[] = [
  {
    name: "When",
    value: (it) => it.at_ms,
    show: (it) => (
      <>
        {moment(it.at_ms)}
        {it.times > 1 && (
          <div class="muted">
            {it.times} times since {moment(it.first_at_ms).slice(11)}
          </div>
        )}
      </>
    ),
  },
  {
    name: "Where",
    value: (it) => `${it.operator} ${it.worker}`,
    show: (it) => (
      <>
        {it.operator}
        {it.worker && (
          <div>
            <a href={href("workers", it.worker)}>{it.worker}</a>
          </div>
        )}
      </>
    ),
  },
  {
    name: "Causes (root cause last)",
    kind: "text",
    value: (it) => it.message,
    show: (it) => (
      <ol class="causes">
        {it.causes.map((cause) => (
          <li key={cause}>
            <Sentence text={cause} />
          </li>
        ))}
      </ol>
    ),
  },
  { name: "Outcome", value: after },
];

const EVENTS: Column<JobEvent>[] = [
  { name: "When", value: (event) => event.sequence, show: (event) => moment(event.at_ms) },
  { name: "Kind", value: (event) => words(event.kind) },
  { name: "Event", kind: "text", value: (event) => event.message, show: (event) => <Sentence text={event.message} /> },
];

const LINES: Column<LogLine>[] = [
  { name: "When", value: (line) => moment(line.at_ms) },
  { name: "Level", value: (line) => line.level, show: (line) => <Badge state={line.level} /> },
  { name: "Worker", value: (line) => line.worker },
  { name: "Message", kind: "text", value: (line) => line.message, show: (line) => <samp>{line.message}</samp> },
];

export function Failures({ job }: { job: string }): JSX.Element {
  const failures = useTopic<All>(path`jobs/${job}/failures`).value?.failures;
  const events = useTopic<JobEvents>(path`jobs/${job}/events`).value?.events ?? [];
  const lines = useTopic<LogLines>(path`jobs/${job}/logs`).value?.lines ?? [];
  return (
    <>
      <Card title="Failures">
        <Table
          label="Failures"
          rows={failures ?? []}
          columns={FAILURES}
          empty={failures ? "The job has not failed." : "Loading…"}
          pageRows={5}
        />
      </Card>
      <Card title="Events">
        <Table
          label="Events"
          rows={[...events].reverse()}
          columns={EVENTS}
          id={(event) => event.sequence}
          empty="Loading…"
          pageRows={8}
        />
      </Card>
      <Card title="Worker logs">
        <Table
          label="Log"
          rows={[...lines].reverse()}
          columns={LINES}
          empty="No log lines since the coordinator started."
          pageRows={15}
        />
      </Card>
    </>
  );
}
