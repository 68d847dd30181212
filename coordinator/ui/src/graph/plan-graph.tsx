// A plan as a graph with one band per tier. For a running job, it adds the backlog of each tier and the local operators' load.

import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import type { JobGraph, SiteRow } from "../api/types";
import { count, size } from "../format";
import { Badge } from "../parts/bits";
import { Diagram, type DiagramNode } from "./diagram";
import { loadedNode } from "./job-graph";
import { caption, edgeLabel } from "./names";
import { readPlan } from "./plan";

const isOffline = (site: SiteRow): boolean => site.state !== "CONNECTED" && site.state !== "CLONED";

/** An offline site without a count may hold any number of rows. */
function describeBacklog(sites: SiteRow[]): string {
  const unknown = sites.filter((site) => isOffline(site) && !site.backlog).length;
  const sum = (part: "rows" | "bytes"): number => sites.reduce((sum, site) => sum + (site.backlog?.[part] ?? 0), 0);
  const about = sites.some((site) => site.is_estimated) ? "about " : "";
  if (unknown > 0) return sum("rows") > 0 ? `backlog ${about}${count(sum("rows"))} rows + unknown` : "backlog unknown";
  if (!sites.some((site) => site.backlog)) return "no backlog reported";
  return `backlog ${about}${count(sum("rows"))} rows, ${size(sum("bytes"))}`;
}

function TierStatus({ sites }: { sites: SiteRow[] }): JSX.Element {
  const offline = sites.filter(isOffline).length;
  return (
    <>
      {sites.length > 0 && (
        <Badge state={`${sites.length - offline} of ${sites.length} connected`} severity={offline ? "warning" : "ok"} />
      )}
      <span>{describeBacklog(sites)}</span>
    </>
  );
}

export function PlanGraph({ dot, graph }: { dot: string; graph?: JobGraph }): JSX.Element {
  const { operators, edges } = useMemo(() => readPlan(dot), [dot]);
  const [selected, select] = useState("");
  const top = operators.at(-1)?.tier;
  const isLocal = (tier: string): boolean => tier === top && !!graph?.operators.length;
  const nodes = operators.map(({ id, tier, description, parallelism }): DiagramNode => {
    const running = isLocal(tier) && graph?.operators.find((operator) => id === `${tier} ${operator.id}`);
    return graph && running
      ? { ...loadedNode(graph, running), id }
      : { id, description, footer: `parallelism ${parallelism}` };
  });
  const shape = {
    groups: operators.map(({ id, tier }): [string, string] => [id, tier]),
    edges: edges.map((edge) => ({ ...edge, text: edgeLabel(edge.description) })),
  };
  const heading = (tier: string): JSX.Element => (
    <>
      <b>{tier}</b>
      {graph && !isLocal(tier) && <TierStatus sites={graph.sites.filter((site) => site.tier === tier)} />}
    </>
  );
  const chosen = operators.find(({ id }) => id === selected);
  return (
    <>
      <Diagram label="Plan graph" heading={top ? heading : undefined} {...{ shape, nodes, selected, select }} />
      {top && (
        <div class="tier-lists">
          {[...new Set(operators.map(({ tier }) => tier))].map((tier) => (
            <details key={tier}>
              <summary>{heading(tier)}</summary>
              <ul>
                {operators
                  .filter((operator) => operator.tier === tier)
                  .map(({ id, description }) => (
                    <li key={id}>
                      <b>{caption(description).title}</b> {caption(description).summary}
                    </li>
                  ))}
              </ul>
            </details>
          ))}
        </div>
      )}
      {chosen && (
        <p class="description">
          <code>{chosen.description}</code>
        </p>
      )}
    </>
  );
}
