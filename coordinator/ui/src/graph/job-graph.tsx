// A job's operators at this coordinator, with their load. A frame surrounds the operators of one task.

import type { JSX } from "preact";
import type { GraphOperator, JobGraph } from "../api/types";
import { percent, rate } from "../format";
import { Badge } from "../parts/bits";
import { Diagram, type DiagramNode } from "./diagram";
import type { Shape } from "./layout";
import { edgeLabel } from "./names";

/** A larger graph shows only the first operator of each task. */
const OPERATORS_MAX = 150;

function shapeOf({ tasks, operators, edges }: JobGraph): Shape {
  const isCollapsed = operators.length > OPERATORS_MAX;
  const taskOf = new Map(tasks.flatMap((task) => task.operators.map((id) => [id, task.id] as const)));
  const shown = (id: string): string => (isCollapsed ? (taskOf.get(id) ?? id) : id);
  return {
    groups: [...taskOf].filter(([id]) => shown(id) === id),
    edges: edges
      .map(({ from, to, description }) => ({ from: shown(from), to: shown(to), text: edgeLabel(description) }))
      .filter(({ from, to }) => from !== to),
  };
}

export function loadedNode(
  graph: JobGraph,
  { id, description, busy_ms, rows_in_per_second }: GraphOperator,
): DiagramNode {
  const task = graph.tasks.find((task) => task.operators.includes(id));
  const finding = graph.findings.find((finding) => finding.operator === id);
  const blocked = task?.id === id ? (task.time?.blocked_ms ?? 0) / 1000 : 0;
  const footer = (
    <>
      {finding ? (
        <Badge state={finding.kind} severity={finding.severity} />
      ) : blocked >= 0.1 ? (
        <b>{percent(blocked)} blocked</b>
      ) : (
        <span>{busy_ms === null ? "not measured" : `${percent(busy_ms / 1000)} busy`}</span>
      )}
      <span>
        {rate(rows_in_per_second)} · ×{task?.parallelism}
      </span>
      <i style={{ width: `${(busy_ms ?? 0) / 10}%` }} />
    </>
  );
  return { id, description, footer, isBlamed: !!finding };
}

interface Props {
  graph: JobGraph;
  selected: string;
  select: (operator: string) => void;
}

export function Graph({ graph, selected, select }: Props): JSX.Element {
  const nodes = graph.operators.map((operator) => loadedNode(graph, operator));
  return <Diagram label="Graph" isWide shape={shapeOf(graph)} {...{ nodes, selected, select }} />;
}
