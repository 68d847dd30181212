// Previews a replacement: the changed lines, and the effect on each operator's state.

import type { Change } from "diff";
import type { JSX } from "preact";
import type { StateMapping, SubmitResponse } from "../../api/types";
import { count, NOTHING, size } from "../../format";
import { Badge, Card, Code, Note, Sentence } from "../../parts/bits";
import { Losses } from "../../parts/losses";
import { type Column, numbers, Table } from "../../parts/table";

const isLeft = (state: StateMapping): boolean => !state.starts_empty && state.new_parallelism === 0;
const loses = (state: StateMapping): boolean => isLeft(state) || state.gone.length + state.fresh.length > 0;

function holds({ holds }: StateMapping): string {
  const parts = (["windows", "keys", "rows"] as const)
    .filter((part) => holds?.[part])
    .map((part) => `${count(holds?.[part])} ${part}`);
  return parts.length > 0 ? `${holds?.at_least ? "at least " : ""}${parts.join(", ")}` : NOTHING;
}

function details({ gone, fresh, refiltered }: StateMapping): string {
  const parts = [
    gone.length > 0 && `loses ${gone.join(", ")}`,
    fresh.length > 0 && `${fresh.join(", ")} computed from new rows only`,
    refiltered && "includes rows that matched the old WHERE",
  ];
  return parts.filter(Boolean).join("; ");
}

const fate = (state: StateMapping): string =>
  state.starts_empty ? "starts empty" : isLeft(state) ? "discarded" : loses(state) ? "partly kept" : "kept";

const COLUMNS: Column<StateMapping>[] = [
  { name: "Operator", kind: "text", value: (state) => state.name + (state.site ? ` at ${state.site}` : "") },
  {
    name: "State",
    value: fate,
    show: (state) => (
      <Badge state={fate(state)} severity={loses(state) ? "warning" : state.starts_empty ? "notice" : "ok"} />
    ),
  },
  { name: "Contents", value: holds },
  numbers("Size", (state) => state.bytes, size),
  { name: "Note", kind: "text", value: details },
];

interface Props {
  planned: SubmitResponse;
  lines: Change[];
  replace: () => void;
}

interface ConfirmationProps {
  planned: SubmitResponse;
  label: string;
  confirm: () => void;
  children?: string;
}

/** The button that carries out a dry run, once its losses are accepted. */
export function Confirmation({ planned, label, confirm, children }: ConfirmationProps): JSX.Element {
  const submit = (event: Event): void => {
    event.preventDefault();
    confirm();
  };
  return (
    <form onSubmit={submit}>
      <Losses losses={planned.losses} />
      <div class="fields">
        <span class="actions">
          <span class="muted">{children}</span>
          <button type="submit" class="primary">
            {label}
          </button>
        </span>
      </div>
    </form>
  );
}

export function Changes({ planned, lines, replace }: Props): JSX.Element {
  if (planned.unchanged) return <Note severity="ok">The job is already running this SQL.</Note>;
  const states = [...planned.mapping, ...planned.at_sites];
  const marked = ({ value }: Change, sign: string): string => value.replace(/\n?$/, "").replace(/^/gm, `${sign} `);
  return (
    <Card title={`What revision ${planned.revision} would change`}>
      <Code label="Changed lines">
        {lines.map((part) =>
          part.added ? <ins>{marked(part, "+")}</ins> : part.removed && <del>{marked(part, "-")}</del>,
        )}
      </Code>
      {planned.notices.map((notice) => (
        <Note key={notice} severity="notice">
          <Sentence text={notice} />
        </Note>
      ))}
      <Table
        label="Operator state"
        rows={states}
        columns={COLUMNS}
        empty="The job has no checkpoint yet, and so no state to keep."
      />
      <Confirmation planned={planned} label="Replace" confirm={replace}>
        If the new revision fails before its first checkpoint, the job rolls back.
      </Confirmation>
    </Card>
  );
}
