// A job's operators as a graph, from the sources down to the sinks. A frame surrounds the operators of one task.

import { Graph as Dagre, layout } from "@dagrejs/dagre";
import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import type { GraphEdge, GraphOperator, GraphTask, JobGraph } from "../api/types";
import { percent, rate } from "../format";
import { useTurn } from "../turn";
import { Badge, Meter } from "./bits";

const [WIDTH, HEIGHT] = [296, 62];

/** A larger graph shows only the first operator of each task. */
const OPERATORS_MAX = 150;

interface Box {
  x: number;
  y: number;
  width: number;
  height: number;
}

interface Drawing {
  width: number;
  height: number;
  nodes: Map<string, Box>;
  frames: Box[];
  edges: { path: string; text: string; x: number; y: number }[];
}

type Point = { x: number; y: number };

/** A curve that passes near the inner points. */
function curve([first, ...rest]: Point[]): string {
  const part = (point: Point, index: number): string => {
    const next = rest[index + 1];
    return next
      ? `Q${point.x} ${point.y} ${(point.x + next.x) / 2} ${(point.y + next.y) / 2}`
      : `L${point.x} ${point.y}`;
  };
  return `M${first?.x} ${first?.y}${rest.map(part).join("")}`;
}

function draw({ tasks, operators, edges }: JobGraph): Drawing {
  const isCollapsed = operators.length > OPERATORS_MAX;
  const taskOf = new Map(tasks.flatMap((task) => task.operators.map((id) => [id, task.id] as const)));
  const graph = new Dagre({ compound: true, multigraph: true });
  graph.setGraph({ ranksep: 10, nodesep: 20, edgesep: 10, marginx: 2, marginy: 2 });
  for (const task of tasks) {
    graph.setNode(`task ${task.id}`, {});
    for (const id of isCollapsed ? [task.id] : task.operators) {
      graph.setNode(id, { width: WIDTH, height: HEIGHT });
      graph.setParent(id, `task ${task.id}`);
    }
  }
  const isInside = ({ from, to }: GraphEdge): boolean => taskOf.get(from) === taskOf.get(to);
  edges.forEach((edge, index) => {
    if (isCollapsed && isInside(edge)) return;
    const text = isInside(edge) ? "" : edge.description.replace(/, changelog.*/, "").replace(/^(.{36}).+/, "$1…");
    const from = isCollapsed ? (taskOf.get(edge.from) ?? edge.from) : edge.from;
    graph.setEdge(from, edge.to, { text, labelpos: "c", width: text.length * 6, height: text ? 18 : 0 }, String(index));
  });
  layout(graph);
  const box = (id: string): Box => {
    const { x, y, width, height } = graph.node(id) as Box;
    return { x: x - width / 2, y: y - height / 2, width, height };
  };
  const { width = 0, height = 0 } = graph.graph();
  return {
    width,
    height,
    nodes: new Map(operators.filter(({ id }) => graph.hasNode(id)).map(({ id }) => [id, box(id)])),
    frames: tasks.map(({ id }) => box(`task ${id}`)),
    edges: graph.edges().map((key) => {
      const { points, text, x = 0, y = 0 } = graph.edge(key) as { points: Point[]; text: string } & Partial<Point>;
      return { path: curve(points), text, x, y };
    }),
  };
}

function Flag({
  graph,
  operator,
  task,
}: {
  graph: JobGraph;
  operator: GraphOperator;
  task?: GraphTask;
}): JSX.Element | null {
  const finding = graph.findings.find((finding) => finding.operator === operator.id);
  if (finding) return <Badge state={finding.kind} severity={finding.severity} />;
  const blocked = task?.id === operator.id ? (task.time?.blocked_ms ?? 0) / 1000 : 0;
  return blocked >= 0.1 ? <Badge state={`blocked ${percent(blocked)}`} severity="off" /> : null;
}

interface Props {
  graph: JobGraph;
  selected: string;
  select: (operator: string) => void;
}

export function Graph(props: Props): JSX.Element {
  return useTurn() ? <Drawn {...props} /> : <div class="graph" style={{ width: WIDTH }} />;
}

function Drawn({ graph, selected, select }: Props): JSX.Element {
  const shape = JSON.stringify([graph.tasks.map((task) => task.operators), graph.edges]);
  const { width, height, nodes, frames, edges } = useMemo(() => draw(graph), [shape]);
  return (
    <div class="graph">
      <div style={{ width, height }}>
        <svg width={width} height={height} aria-hidden="true">
          <marker id="arrow" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="5" markerHeight="5" orient="auto">
            <path d="M0 0L8 4L0 8z" />
          </marker>
          {frames.map((frame) => (
            <rect key={`${frame.x} ${frame.y}`} {...frame} rx="12" />
          ))}
          {edges.map(({ path }) => (
            <path key={path} class="edge" d={path} marker-end="url(#arrow)" />
          ))}
          {edges.map(
            ({ path, text, x, y }) =>
              text && (
                <text key={path} x={x} y={y}>
                  {text}
                </text>
              ),
          )}
        </svg>
        {graph.operators.map((operator) => {
          const [box, task] = [
            nodes.get(operator.id),
            graph.tasks.find((task) => task.operators.includes(operator.id)),
          ];
          const isBlamed = graph.findings.some((finding) => finding.operator === operator.id);
          const busy = operator.busy_ms === null ? null : operator.busy_ms / 1000;
          return (
            box && (
              <button
                type="button"
                key={operator.id}
                class={isBlamed ? "node blamed" : "node"}
                aria-pressed={operator.id === selected}
                title={operator.name}
                style={{ left: box.x, top: box.y, width: box.width, height: box.height }}
                onClick={() => select(operator.id)}
              >
                <span>
                  <b>{operator.name}</b>
                  <Flag {...{ graph, operator, task }} />
                </span>
                <span>
                  <Meter share={busy} text={busy === null ? "not measured" : `${percent(busy)} busy`} />
                  <span>
                    {rate(operator.rows_in_per_second)} · ×{task?.parallelism}
                  </span>
                </span>
              </button>
            )
          );
        })}
      </div>
    </div>
  );
}
