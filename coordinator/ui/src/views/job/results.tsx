// The tab with the newest rows of a job's tables. The editor shows a preview in the same way.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { mayOperate } from "../../api/client";
import type { GraphOperator, JobGraph } from "../../api/types";
import { Card, Note } from "../../parts/bits";
import { Rows } from "../../parts/rows";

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
  return (
    <Card title={`${isPreview ? "Preview" : "Rows"} of ${name(table)}`} actions={choice}>
      <Rows key={table.id} job={graph.job} operator={table.id} isOver={isOver} oldestFirst={isPreview} />
    </Card>
  );
}
