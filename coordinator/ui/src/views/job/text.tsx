// The tab with a job's SQL, its guarantees, its plan, and the steps of its changes.

import type { JSX } from "preact";
import { path } from "../../api/client";
import { useTopic } from "../../api/stream";
import type { JobDescription, PathGuarantee, Traces } from "../../api/types";
import { moment } from "../../format";
import { Card, Code, Note, Sentence } from "../../parts/bits";
import { type Column, Table } from "../../parts/table";
import { Waterfall } from "../../parts/waterfall";
import { SqlListing } from "./sql-listing";

const GUARANTEE_COLUMNS: Column<PathGuarantee>[] = [
  { name: "Source", value: (row) => row.source },
  { name: "Sink", value: (row) => row.sink },
  { name: "Guarantee", value: (row) => row.guarantee },
  {
    name: "Weakest link",
    value: (row) => row.weakest_link,
    show: (row) => <Sentence text={row.weakest_link} />,
    kind: "text",
  },
  { name: "To strengthen it", value: (row) => row.remedy, show: (row) => <Sentence text={row.remedy} />, kind: "text" },
];

export function Text({ description, job }: { description: JobDescription; job: string }): JSX.Element {
  const changes = useTopic<Traces>(path`jobs/${job}/traces`).value?.traces.filter((trace) => trace.epoch === 0) ?? [];
  const replacement = description.job?.replacement;
  return (
    <>
      {replacement?.state === "GIVEN_UP" && (
        <Note severity="warning">
          Revision {replacement.revision} was rolled back: <Sentence text={replacement.reason} />
        </Note>
      )}
      {changes.reverse().map((trace) => (
        <Card
          key={trace.id}
          title={`Steps of the ${trace.kind} at ${moment(trace.start_ms)}`}
          actions={trace.request && <span class="muted">Request {trace.request}</span>}
        >
          <Waterfall trace={trace} />
        </Card>
      ))}
      <Card title={`SQL, revision ${description.job?.revision}`}>
        <SqlListing sql={description.sql.trimEnd()} />
      </Card>
      <Card title="Guarantees from end to end">
        <Table
          label="Guarantees"
          rows={description.guarantees}
          columns={GUARANTEE_COLUMNS}
          id={(row) => `${row.source} ${row.sink} ${row.guarantee}`}
          empty="Run efctl explain to see the guarantees of this job."
        />
      </Card>
      <Card title="Plan">
        <Code label="Plan">{description.plan}</Code>
      </Card>
    </>
  );
}
