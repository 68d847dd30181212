// The model list, and the model view: versions, jobs that use it, guards and history.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { mayOperate, path, post } from "../api/client";
import { useTopic } from "../api/stream";
import type {
  HistoryResponse,
  ListModelsResponse,
  ModelChange,
  ModelDescription,
  ModelState,
  ModelUse,
  ModelVersion,
  Tally,
} from "../api/types";
import { ago, count, moment, NOTHING, size, words } from "../format";
import { Action } from "../parts/action";
import { Badge, Card, Note, Sentence, Title, Waiting } from "../parts/bits";
import { type Column, numbers, Table } from "../parts/table";
import { href } from "../route";
import { Algorithms } from "./model/algorithms";
import { Comparison, guardLabel } from "./model/comparison";

const version = (number: number | null | undefined): string => (number ? `v${number}` : NOTHING);

function rollout({ change }: ModelDescription): string {
  const { candidate, stage = 0, plan } = change?.state?.rollout ?? {};
  const share = plan?.stages[stage]?.share;
  return candidate
    ? `v${candidate} ${share ? `on ${share / 100} % of the keys` : "in shadow mode"}, stage ${stage + 1} of ${plan?.stages.length}`
    : "";
}

function signature({ versions, change }: ModelDescription): string {
  return versions.find(({ number }) => number === change?.state?.aliases.champion)?.signature ?? "";
}

const MODELS: Column<ModelDescription>[] = [
  {
    name: "Model",
    value: (model) => model.name,
    show: (model) => <a href={href("models", model.name)}>{model.name}</a>,
  },
  numbers("Champion", (model) => model.change?.state?.aliases.champion, version),
  numbers("Newest", (model) => model.versions.at(-1)?.number, version),
  { name: "Rollout", kind: "text", value: (model) => rollout(model) || NOTHING },
  numbers("Uses", (model) => model.uses.length, count),
  numbers("Out of date", (model) => model.uses.filter((use) => use.state !== "CURRENT").length, count),
  numbers("Changed", (model) => Math.max(model.change?.at_ms ?? 0, model.versions.at(-1)?.at_ms ?? 0), ago),
];

export function Models(): JSX.Element {
  const topic = useTopic<ListModelsResponse>("models");
  const empty = (
    <>
      No model yet. <code>efctl model register NAME FILE</code> adds one, as does a job that trains a model.
    </>
  );
  return (
    <>
      <Title text="Models" />
      {topic.value ? (
        <Card title="Registry">
          <Table label="Models" rows={topic.value.models} columns={MODELS} id={(model) => model.name} empty={empty} />
        </Card>
      ) : (
        <Waiting topic={topic} />
      )}
    </>
  );
}

const USES: Column<ModelUse>[] = [
  {
    name: "Job",
    kind: "text",
    value: (use) => use.job,
    show: (use) => (use.site ? use.job : <a href={href("jobs", use.job)}>{use.job}</a>),
  },
  { name: "Site", value: (use) => use.site || "here" },
  { name: "Reference", value: (use) => use.reference },
  numbers("Version", (use) => use.version, version),
  numbers("Candidate", (use) => use.candidate, version),
  { name: "State", value: (use) => use.state, show: (use) => <Badge state={use.state} /> },
  { name: "Reason", kind: "text", value: (use) => use.reason, show: (use) => <Sentence text={use.reason} /> },
];

const TALLIES: Column<Tally>[] = [
  { name: "Guard", value: (tally) => guardLabel(tally.guard) },
  numbers("Version", (tally) => tally.version, version),
  numbers("Evaluated rows", (tally) => tally.rows, count),
  numbers("Flagged rows", (tally) => tally.bad, count),
  numbers(
    "Rate",
    (tally) => (tally.rows ? tally.bad / tally.rows : null),
    (rate) => (rate == null ? NOTHING : `${(rate * 100).toFixed(2)} %`),
  ),
];

const CHANGES: Column<ModelChange>[] = [
  { name: "When", value: (change) => change.number, show: (change) => moment(change.at_ms) },
  { name: "By", value: (change) => change.by },
  { name: "Kind", value: (change) => words(change.kind) },
  {
    name: "Change",
    kind: "text",
    value: (change) => change.message,
    show: (change) => <Sentence text={change.message} />,
  },
];

/** The dialog keeps the state that it was opened with, and the coordinator refuses it if that has changed. */
function RollBack({ model, reason }: { model: ModelDescription; reason: JSX.Element }): JSX.Element {
  const [shown, setShown] = useState<ModelState | null | undefined>(null);
  const [candidate, champion] = [shown?.rollout?.candidate, shown?.aliases.champion];
  const rollBack = (form: FormData) =>
    post(path`models/${model.name}/changes`, {
      action: "rollback",
      version: candidate ?? champion,
      reason: form.get("reason"),
    });
  return (
    <Action
      label="Roll back"
      question={`Roll ${version(candidate ?? champion)} of ${model.name} back?`}
      check={async () => setShown(model.change?.state)}
      run={rollBack}
    >
      <p>
        {candidate
          ? `Aborts the rollout of ${version(candidate)}. ${version(champion)} stays the champion.`
          : `Demotes the champion, ${version(champion)}. All jobs go back to ${version(shown?.earlier.at(-1))}.`}
      </p>
      {reason}
    </Action>
  );
}

export function Model({ name }: { name: string }): JSX.Element {
  const route = path`models/${name}`;
  const topic = useTopic<ModelDescription>(route);
  const changes = useTopic<HistoryResponse>(`${route}/history`).value?.changes ?? [];
  const model = topic.value;
  if (!model)
    return (
      <>
        <Title text={name} />
        <Waiting topic={topic} />
      </>
    );
  const aliases = Object.entries(model.change?.state?.aliases ?? {});
  const versions: Column<ModelVersion>[] = [
    { name: "Version", value: (it) => it.number, show: (it) => <b>{version(it.number)}</b> },
    {
      name: "Aliases",
      value: (it) => aliases.flatMap(([alias, number]) => (number === it.number ? [alias] : [])).join(", ") || NOTHING,
    },
    { name: "Registered", value: (it) => moment(it.at_ms) },
    { name: "By", value: (it) => it.by },
    { name: "Source", kind: "text", value: (it) => it.source },
    {
      name: "Metrics",
      kind: "text",
      value: (it) =>
        Object.entries(it.metrics)
          .map(([key, value]) => `${key} ${count(value)}`)
          .join(", ") || NOTHING,
    },
    numbers("Size", (it) => it.bytes, size),
  ];
  const change = (action: string) => (form: FormData) =>
    post(`${route}/changes`, { action, version: Number(form.get("version")), reason: form.get("reason") });
  const reason = (
    <label>
      Reason (saved in the history) <input name="reason" />
    </label>
  );
  const canRollBack = !!rollout(model) || !!model.change?.state?.earlier.length;
  const actions = (
    <>
      <Action label="Promote" question="Make a version the champion?" run={change("promote")}>
        <p>All jobs switch to it at their next checkpoint.</p>
        <label>
          Version{" "}
          <input
            name="version"
            type="number"
            min="1"
            required
            defaultValue={String(model.versions.at(-1)?.number ?? 1)}
          />
        </label>
        {reason}
      </Action>
      {canRollBack && <RollBack model={model} reason={reason} />}
    </>
  );
  return (
    <>
      <Title text={name} actions={mayOperate(true) && actions}>
        <span class="muted">
          <Sentence text={signature(model)} />
        </span>
      </Title>
      {rollout(model) && (
        <Note severity="notice">
          <p class="lead">Rollout of {rollout(model)}.</p>
          <p>{model.waits && <Sentence text={`Waiting for ${model.waits}.`} />}</p>
        </Note>
      )}
      <Comparison model={model} />
      <Algorithms model={model} />
      <Card title="Versions">
        <Table
          label="Versions"
          rows={[...model.versions].reverse()}
          columns={versions}
          id={(it) => it.number}
          empty="No version yet."
          pageRows={8}
        />
      </Card>
      <Card title="Uses">
        <Table label="Uses" rows={model.uses} columns={USES} empty="No job uses this model." pageRows={8} />
      </Card>
      {model.tallies.length > 0 && (
        <Card title="Guards">
          <Table label="Guards" rows={model.tallies} columns={TALLIES} empty="" pageRows={8} />
        </Card>
      )}
      <Card title="History">
        <Table
          label="History"
          rows={[...changes].sort((a, b) => b.number - a.number)}
          columns={CHANGES}
          id={(it) => it.number}
          empty="No change yet."
          pageRows={8}
        />
      </Card>
    </>
  );
}
