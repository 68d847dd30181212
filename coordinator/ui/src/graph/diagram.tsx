// Draws operators, edges and frames in a viewport. The job's graph, the tiers view and the editor's plan share it.

import type { ComponentChildren, JSX } from "preact";
import { useMemo } from "preact/hooks";
import { px } from "../format";
import { useTurn } from "../turn";
import { banded, type Drawing, framed, type Shape } from "./layout";
import { caption } from "./names";
import { Viewport } from "./viewport";

export interface DiagramNode {
  id: string;
  description: string;
  footer: ComponentChildren;
  isBlamed?: boolean;
}

interface Props {
  label: string;
  shape: Shape;
  nodes: DiagramNode[];
  /** If set, the groups are tiers, each with this heading. */
  heading?: (tier: string) => ComponentChildren;
  /** Whether the diagram has the width of the page. */
  isWide?: boolean;
  selected?: string;
  select: (id: string) => void;
}

/** Wide enough for the heading of a tier, with its connected sites and their backlog. */
const BAND_WIDTH_MIN = 560;

/** A phone lists that status below the graph. */
const isPhone = (): boolean => window.innerWidth <= 700;

/** Rows flow to the right if the graph then stays legible on a wide screen. */
function draw({ shape, heading, isWide }: Props): Drawing {
  if (heading) return banded(shape, isPhone() ? 0 : BAND_WIDTH_MIN);
  const across = isWide && window.innerWidth > 1000 ? framed(shape, true) : undefined;
  return across && across.width < window.innerWidth * 1.35 ? across : framed(shape, false);
}

export function Diagram(props: Props): JSX.Element {
  return useTurn() ? <Drawn {...props} /> : <div class="graph" />;
}

function Drawn(props: Props): JSX.Element {
  const { label, shape, heading, selected, select } = props;
  const { width, height, nodes, frames, edges } = useMemo(() => draw(props), [JSON.stringify(shape), isPhone()]);
  return (
    <Viewport {...{ label, width, height }}>
      <svg width={width} height={height} aria-hidden="true">
        <marker id="arrow" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="5" markerHeight="5" orient="auto">
          <path d="M0 0L8 4L0 8z" />
        </marker>
        {[...frames].map(([name, frame]) => (
          <rect key={name} {...frame} rx="12" />
        ))}
        {edges.map(({ path, text, x, y, isLink }) => (
          <g key={path}>
            <path class={isLink ? "edge uplink" : "edge"} d={path} marker-end="url(#arrow)" />
            {text && (
              <text x={x} y={y}>
                {text}
              </text>
            )}
          </g>
        ))}
      </svg>
      {heading &&
        [...frames].map(([tier, { x, y }]) => (
          <div key={tier} class="tier" style={{ left: px(x + 8), top: px(y + 7) }}>
            {heading(tier)}
          </div>
        ))}
      {props.nodes.map(({ id, description, footer, isBlamed }) => {
        const [box, { title, summary }] = [nodes.get(id), caption(description)];
        return (
          box && (
            <button
              type="button"
              key={id}
              class={isBlamed ? "node blamed" : "node"}
              aria-pressed={id === selected}
              title={description}
              style={{ left: px(box.x), top: px(box.y), width: px(box.width), height: px(box.height) }}
              onClick={() => select(id)}
            >
              <b>{title}</b>
              <span class="summary">{summary}</span>
              <span class="load">{footer}</span>
            </button>
          )
        );
      })}
    </Viewport>
  );
}
