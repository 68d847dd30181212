// Reads the plans that `explain` returns in Graphviz format, one per location, and connects their bridges.

export interface Plan {
  operators: { id: string; tier: string; description: string; parallelism: number }[];
  edges: { from: string; to: string; description: string; isLink?: boolean }[];
}

const TIERS = ["device", "gateway", "regional", "cloud"];

const unquoted = (text: string): string => text.replace(/\\(.)/g, (_, escaped) => (escaped === "n" ? "\n" : escaped));
const stream = (description: string): string | undefined => /, bridge '([^']*)'/.exec(description)?.[1];

export function readPlan(dot: string): Plan {
  const [operators, edges] = [new Map<string, Plan["operators"][0]>(), new Map<string, Plan["edges"][0]>()];
  let tier = "";
  for (const line of dot.split("\n")) {
    tier = /^\/\/ (?:tier )?(\w+)/.exec(line)?.[1] ?? tier;
    const [, first, second, label = ""] = /^ {2}"(\w+)"(?: -> "(\w+)")? \[label="(.*)"/s.exec(line) ?? [];
    if (!first) continue;
    const [from, to] = [`${tier} ${first}`, `${tier} ${second}`];
    const [, description = "", parallelism] = /^(.*)\np=(\d+)/s.exec(unquoted(label)) ?? [];
    if (second) edges.set(`${from} ${to} ${label}`, { from, to, description: unquoted(label) });
    else operators.set(from, { id: from, tier, description, parallelism: Number(parallelism) });
  }
  const all = [...operators.values()].sort((a, b) => TIERS.indexOf(a.tier) - TIERS.indexOf(b.tier));
  const ends = (kind: string): Plan["operators"] =>
    all.filter(({ description }) => description.startsWith(kind) && stream(description));
  const links = ends("Sink").flatMap((sink) =>
    ends("Source")
      .filter((source) => source.tier !== sink.tier && stream(source.description) === stream(sink.description))
      .map((source) => ({ from: sink.id, to: source.id, description: "", isLink: true })),
  );
  return { operators: all, edges: [...edges.values(), ...links] };
}
