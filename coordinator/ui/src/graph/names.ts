// The title and summary of an operator's box, derived from its line in `efctl explain`.

/** Splits at the commas that are outside brackets and quotes. */
function items(list: string): string[] {
  const found = [""];
  let [depth, isQuoted] = [0, false];
  for (const character of list) {
    if (character === "'") isQuoted = !isQuoted;
    if (!isQuoted) depth += Number("([".includes(character)) - Number(")]".includes(character));
    if (character === "," && depth === 0 && !isQuoted) found.push("");
    else found[found.length - 1] += character;
  }
  return found.map((item) => item.trim()).filter(Boolean);
}

/** An input column that is named after the aggregate that computed it. */
const AGGREGATE = /^(COUNT|SUM|AVG|MIN|MAX)\([^()]*\)$/;

/** An input column that is named after its OVER window. */
const OVER = /^\w+\([^()]*\) (PARTITION|ORDER) BY \[.*(ROW|FOLLOWING)$/;

export interface Caption {
  title: string;
  summary: string;
}

export function caption(description: string): Caption {
  const [, kind = description, inside = ""] = /^(\w+)\((.*)\)$/s.exec(description) ?? [];
  const parts = items(inside);
  const list = (name: string): string =>
    parts.find((part) => part.startsWith(`${name}=[`))?.slice(name.length + 2, -1) ?? "";
  const plain = parts.filter((part) => !/^\w+=\[/.test(part));
  if (kind === "Calc") {
    if (list("where")) return { title: "Filter", summary: list("where").replace(/^\(([^()]*)\)$/, "$1") };
    const columns = items(list("select")).map((column) => column.replace(/ AS [^()']+$/, ""));
    const computed = columns.filter((column) => /[ (]/.test(column) && !AGGREGATE.test(column) && !OVER.test(column));
    return computed.length > 0
      ? { title: "Compute", summary: computed.join(", ").replace(/\bef_(?=\w+\()/g, "") }
      : {
          title: "Project",
          summary: items(list("select"))
            .map((column) => column.split(" AS ").at(-1))
            .join(", "),
        };
  }
  if (kind === "Source" || kind === "Sink") {
    const [table = "", connector = ""] = parts;
    if (connector.startsWith("bridge")) return { title: kind === "Sink" ? "Send" : "Receive", summary: table };
    return { title: `${kind}(${table})`, summary: connector };
  }
  if (kind === "LookupJoin") return { title: kind, summary: `${plain[1]} on ${list("on")}` };
  const keys = list("by") && `by ${list("by")}`;
  return {
    title: kind,
    summary: [plain[0]?.replace(/^window=/, ""), keys, list("on"), list("select")].filter(Boolean).join(" · "),
  };
}

/** The label of an edge: its exchange and side output. Forwarding is the default, and has no label. */
export const edgeLabel = (description: string): string =>
  description
    .replace(/, changelog.*/, "")
    .replace(/^forward(, )?/, "")
    .replace(/^(.{30}).+/, "$1…");
