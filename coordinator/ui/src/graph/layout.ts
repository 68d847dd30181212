// Computes the positions of a graph's operators and edges, and of the frames around groups of operators.

import { Graph as Dagre, layout } from "@dagrejs/dagre";

export const NODE = { width: 204, height: 84 };

type Point = { x: number; y: number };
export type Box = Point & { width: number; height: number };

export interface Shape {
  /** The group of each operator, by id: its task or its tier. */
  groups: [string, string][];
  edges: { from: string; to: string; text: string; isLink?: boolean }[];
}

export interface Drawing {
  width: number;
  height: number;
  nodes: Map<string, Box>;
  frames: Map<string, Box>;
  edges: (Point & { path: string; text: string; isLink?: boolean })[];
}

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

function start(rankdir: string, ranksep: number, compound: boolean): Dagre {
  const graph = new Dagre({ compound, multigraph: true });
  graph.setGraph({ rankdir, ranksep, nodesep: 16, edgesep: 10, marginx: 8, marginy: 8 });
  return graph;
}

function boxOf(graph: Dagre, id: string): Box {
  const { x, y, width, height } = graph.node(id) as Box;
  return { x: x - width / 2, y: y - height / 2, width, height };
}

function finish(graph: Dagre, { groups, edges }: Shape, length: (from: string, to: string) => number): Drawing {
  edges.forEach(({ from, to, text, isLink }, index) => {
    const label = { text, isLink, labelpos: "c", width: text.length * 6.5, height: text ? 18 : 0 };
    graph.setEdge(from, to, { ...label, minlen: length(from, to) }, String(index));
  });
  layout(graph);
  const { width = 0, height = 0 } = graph.graph();
  return {
    width,
    height,
    nodes: new Map(groups.map(([id]) => [id, boxOf(graph, id)])),
    frames: new Map(),
    edges: graph.edges().map((key) => {
      const { points, ...edge } = graph.edge(key) as Drawing["edges"][0] & { points: Point[] };
      return { ...edge, path: curve(points) };
    }),
  };
}

/** Draws each group as a frame. Rows flow to the right if `isAcross`, else down. */
export function framed(shape: Shape, isAcross: boolean): Drawing {
  const graph = start(isAcross ? "LR" : "TB", 8, true);
  for (const [id, group] of shape.groups) {
    graph.setNode(`group ${group}`, {});
    graph.setNode(id, { ...NODE });
    graph.setParent(id, `group ${group}`);
  }
  const drawing = finish(graph, shape, () => 1);
  return { ...drawing, frames: new Map(shape.groups.map(([, group]) => [group, boxOf(graph, `group ${group}`)])) };
}

/** Draws each group as a horizontal band, in the order of their first operators. Operators are in topological order. */
export function banded(shape: Shape, widthMin: number): Drawing {
  const graph = start("TB", 22, false);
  const names = [...new Set(shape.groups.map(([, group]) => group))];
  const members = (name: string): string[] => shape.groups.flatMap(([id, group]) => (group === name ? [id] : []));
  const ranks = new Map<string, number>();
  for (const name of names) {
    // The unused ranks between two bands leave space for the heading.
    const first = Math.max(-3, ...ranks.values()) + 3;
    for (const id of members(name)) {
      const inputs = shape.edges.filter(({ to }) => to === id).map(({ from }) => (ranks.get(from) ?? -1) + 1);
      ranks.set(id, Math.max(first, ...inputs));
      graph.setNode(id, { ...NODE });
    }
  }
  // Dagre cannot pin ranks, so an invisible root holds every operator at its distance.
  graph.setNode("root", { width: 0, height: 0 });
  for (const [id, rank] of ranks) {
    const isFed = shape.edges.some(({ to }) => to === id);
    if (!isFed) graph.setEdge("root", id, { minlen: rank + 2 }, "root");
  }
  const length = (from: string, to: string): number => Math.max((ranks.get(to) ?? 0) - (ranks.get(from) ?? 0), 1);
  let drawing = finish(graph, shape, length);
  if (drawing.width < widthMin) {
    const { marginx = 0 } = graph.graph();
    graph.graph().marginx = marginx + (widthMin - drawing.width) / 2;
    drawing = finish(graph, shape, length);
  }
  const band = (name: string): [string, Box] => {
    const tops = members(name).map((id) => boxOf(graph, id).y);
    const y = Math.min(...tops) - 44;
    return [name, { x: 1, y, width: drawing.width - 2, height: Math.max(...tops) + NODE.height + 7 - y }];
  };
  return {
    ...drawing,
    frames: new Map(names.map(band)),
    edges: drawing.edges.filter(({ text }) => text !== undefined),
  };
}
