// The tab with the newest or the current rows of a job's tables. The editor shows a preview in the same way.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { mayOperate, path } from "../../api/client";
import { lostSince, useTopic } from "../../api/stream";
import type { GraphOperator, JobGraph, JobResults } from "../../api/types";
import { Card, Note, Sentence, Waiting } from "../../parts/bits";
import { CurrentRows } from "../../parts/current-table";
import { Rows } from "../../parts/rows";
import { useSignal } from "../../signal";

const isSink = (operator: GraphOperator): boolean => operator.kind === "Sink";
const isSource = (operator: GraphOperator): boolean => operator.kind === "Source";
/** An ML_PREDICT over images, whose rows show each frame with its boxes. */
const isModel = (operator: GraphOperator): boolean => !isSink(operator) && !isSource(operator);
const name = (operator: GraphOperator): string =>
  isSink(operator) && operator.table === "stdout" ? "the SELECT" : operator.table;

export function Results({
  graph,
  isOver,
  isPreview,
}: {
  graph: JobGraph;
  isOver: boolean;
  isPreview?: boolean;
}): JSX.Element {
  const [chosen, choose] = useState("");
  const all = graph.operators.filter((operator) => operator.table);
  const tables = isPreview ? all.filter(isSink) : [isModel, isSink, isSource].flatMap((is) => all.filter(is));
  const table = tables.find((operator) => operator.id === chosen) ?? tables[0];
  const [view, setView] = useState("table");
  const topic = useTopic<JobResults>(table && mayOperate() ? path`jobs/${graph.job}/results/${table.id}` : null);
  const isOutdated = useSignal(lostSince) !== null || !!topic.error;
  if (!mayOperate())
    return <Note severity="notice">Viewing rows requires the operator role. Viewers see only metrics.</Note>;
  if (!table)
    return (
      <Note severity="notice">All tables of this job are at its sites. View their rows in each site's web UI.</Note>
    );
  const choice = tables.length > 1 && (
    <label>
      Table{" "}
      <select value={table.id} onChange={(event) => choose(event.currentTarget.value)}>
        {tables.map((operator) => (
          <option key={operator.id} value={operator.id}>
            {name(operator)} ({isSink(operator) ? "sink" : isSource(operator) ? "source" : "model"})
          </option>
        ))}
      </select>
    </label>
  );

  const result = topic.value?.tables[0];
  // A preview is cancelled after its first changes, so it has no current table.
  const current = isPreview ? null : result?.current;
  const viewChoice = current && (
    <label>
      Show{" "}
      <select value={view} onChange={(event) => setView(event.currentTarget.value)}>
        <option value="table">current rows</option>
        <option value="changes">changes</option>
      </select>
    </label>
  );
  const withheld = result?.columns.filter((column) => column.withheld).map((column) => column.name) ?? [];
  return (
    <Card
      title={`${isPreview ? "Preview" : "Rows"} of ${name(table)}`}
      actions={
        <>
          {viewChoice}
          {choice}
        </>
      }
    >
      {withheld.length > 0 && (
        <Note severity="notice">Values that must stay in their tier are shown as NULL: {withheld.join(", ")}.</Note>
      )}
      {!result?.recent ? (
        <Waiting topic={topic} />
      ) : current && view === "table" ? (
        <CurrentRows key={table.id} {...{ result, current, isOutdated, isOver }} />
      ) : (
        <Rows key={table.id} result={result} recent={result.recent} isOver={isOver} oldestFirst={isPreview} />
      )}
      {topic.value?.notice && (
        <p class="muted">
          <Sentence text={topic.value.notice} />
        </p>
      )}
    </Card>
  );
}
