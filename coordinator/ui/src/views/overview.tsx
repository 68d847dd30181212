// The start page: current findings, cluster totals and all jobs.

import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import { maySubmit } from "../api/client";
import { useTopic } from "../api/stream";
import type { Overview as Cluster, JobRow } from "../api/types";
import { age, ago, count, rate } from "../format";
import { Badge, Card, Facts, Meter, Note, Title, Waiting } from "../parts/bits";
import { type Figure, History } from "../parts/chart";
import { FindingList } from "../parts/findings";
import { type Column, numbers, Table } from "../parts/table";
import { href } from "../route";
import { hasEnded } from "./job";

const FINDINGS_SHOWN = 3;

const COLUMNS: Column<JobRow>[] = [
  {
    name: "Job",
    kind: "text",
    value: (job) => `${job.name} ${job.id}`,
    show: (job) => <a href={href("jobs", job.id)}>{job.name}</a>,
  },
  { name: "State", value: (job) => job.state, show: (job) => <Badge state={job.state} /> },
  {
    name: "Finding",
    value: (job) => (job.severity === "ok" ? "" : job.finding),
    show: (job) => <Badge state={job.severity === "ok" ? "" : job.finding} severity={job.severity} />,
  },
  {
    name: "Busiest task",
    isMinor: true,
    value: (job) => job.busy_ms,
    show: (job) => <Meter share={job.busy_ms === null ? null : job.busy_ms / 1000} />,
  },
  numbers("Rows in", (job) => job.rows_in_per_second, rate),
  numbers("Rows out", (job) => job.rows_out_per_second, rate),
  { ...numbers("Subtasks", (job) => job.subtasks || null, count), isMinor: true },
  { ...numbers("Restarts", (job) => job.restarts, count), isMinor: true },
  { ...numbers("Checkpoint", (job) => job.last_checkpoint_at_ms, ago), isMinor: true },
  { ...numbers("Age", (job) => job.submitted_at_ms, age), isMinor: true },
];

const FIGURES: Figure[] = [
  { title: "Rows", series: { rows_in: "read", rows_out: "written" }, show: rate },
  { title: "Jobs running", series: { jobs_running: "" }, show: count, reaches: 4 },
  { title: "Workers ready", series: { workers_ready: "" }, show: count, reaches: 4 },
  { title: "Sites connected", series: { sites_connected: "" }, show: count, reaches: 4, isOptional: true },
];

/** Sorts jobs by severity, with ended jobs last; ties go to the newest. */
function ordered(jobs: JobRow[]): JobRow[] {
  const rank = (job: JobRow): number =>
    hasEnded(job.state) ? 9 : ["critical", "warning", "notice", "ok"].indexOf(job.severity);
  return [...jobs].sort((a, b) => rank(a) - rank(b) || b.submitted_at_ms - a.submitted_at_ms);
}

/** Ended jobs are listed on request, unless there are no others. A failed job has a finding that links to it. */
function Jobs({ jobs }: { jobs: JobRow[] }): JSX.Element {
  const [showsEnded, setShowsEnded] = useState(false);
  const active = jobs.filter((job) => !hasEnded(job.state));
  const endedCount = jobs.length - active.length;
  const toggle = endedCount > 0 && active.length > 0 && (
    <button type="button" aria-expanded={showsEnded} onClick={() => setShowsEnded(!showsEnded)}>
      {showsEnded ? "Hide" : "Show"} {endedCount} ended {endedCount === 1 ? "job" : "jobs"}
    </button>
  );
  return (
    <Card title="Jobs" actions={toggle}>
      <Table
        label="Jobs"
        rows={toggle && !showsEnded ? active : jobs}
        columns={COLUMNS}
        id={(job) => job.id}
        empty={
          <>
            No job yet. Write one under SQL, or run <code>efctl submit FILE</code>.
          </>
        }
      />
    </Card>
  );
}

export function Overview(): JSX.Element {
  const topic = useTopic<Cluster>("overview");
  const [showsAll, setShowsAll] = useState(false);
  const all = topic.value;
  const jobs = useMemo(() => ordered(all?.job_rows ?? []), [all?.job_rows]);
  const { findings = [], more = 0 } = all?.findings ?? {};
  const shown = showsAll ? findings : findings.slice(0, FINDINGS_SHOWN);
  const of = (part: number, whole: number): JSX.Element => (
    <>
      {part} <small>of {whole}</small>
    </>
  );
  return (
    <>
      <Title
        text={all?.site || "Overview"}
        actions={
          maySubmit() && (
            <a class="button primary" href={href("sql")}>
              New job
            </a>
          )
        }
      >
        {all && (
          <span class="muted">
            Tier {all.tier} · EdgeFlow {all.cluster?.version} · up {age(all.cluster?.started_at_ms)}
          </span>
        )}
      </Title>
      {!all && <Waiting topic={topic} />}
      {all && findings.length === 0 && (
        <Note severity="ok">
          <p class="lead">Nothing needs attention.</p>
        </Note>
      )}
      {findings.length > 0 && <FindingList findings={shown} isBrief={findings.length > 1 && !showsAll} />}
      {findings.length > 1 && (
        <div class="fields">
          <button type="button" aria-expanded={showsAll} onClick={() => setShowsAll(!showsAll)}>
            {showsAll ? "Show less" : `Show all ${findings.length} findings with their fixes`}
          </button>
          {more > 0 && <span class="muted">{more} more are not listed; see the jobs table.</span>}
        </div>
      )}
      {all && (
        <Facts
          tiles
          facts={[
            ["Jobs running", of(all.jobs.RUNNING ?? 0, jobs.filter((job) => !hasEnded(job.state)).length)],
            ["Workers ready", of(all.workers_ready, all.workers)],
            ["Slots free", of(all.slots_free, all.slots)],
            ["Sites connected", of(all.sites_connected, all.sites)],
            ["Rows read", rate(all.rows_in_per_second)],
            ["Rows written", rate(all.rows_out_per_second)],
          ]}
        />
      )}
      {all && <Jobs jobs={jobs} />}
      <History topic="charts" figures={FIGURES} />
    </>
  );
}
