// The SQL editor view: shows the plan or error, previews the first rows, and submits or replaces a job.

import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { get, path, post, type Refusal, refusalOf } from "../api/client";
import type { ExplainResponse, JobDescription, SubmitResponse } from "../api/types";
import type { Editor } from "../editor";
import { type EditorModule, loadEditor } from "../editor-module";
import { PlanGraph } from "../graph/plan-graph";
import { Card, Code, Note, Sentence, Title, Waiting } from "../parts/bits";
import { codesOf } from "../parts/losses";
import { go } from "../route";
import { store, stored } from "../storage";
import { Changes, Confirmation } from "./sql/changes";
import { type Draft, EXAMPLE, requestOf, type SqlRequest } from "./sql/draft";
import { rememberNotices } from "./sql/notices";
import { Preview } from "./sql/preview";
import { rememberVariables, variableLines } from "./sql/variables";

/** The SQL is planned after this pause in typing. */
const TYPING_MS = 500;

function Failure({ error, goTo }: { error: Refusal; goTo: () => void }): JSX.Element {
  // The editor shows the line of the SQL and its carets itself.
  const [first = "", ...rest] = error.message.split("\n");
  const hints = error.place ? rest.slice(rest.findIndex((line) => /^\s*\^+$/.test(line)) + 1) : rest;
  return (
    <Note severity="critical">
      <p class="lead">
        <Sentence text={first} />
      </p>
      {hints.map((hint) => (
        <p key={hint}>
          <Sentence text={hint} />
        </p>
      ))}
      {error.place && (
        <p>
          <button type="button" class="link" onClick={goTo}>
            Go to line {error.place.line}
          </button>
        </p>
      )}
    </Note>
  );
}

function Form({ module, old }: { module: EditorModule; old?: JobDescription }): JSX.Element {
  const key = `draft ${old?.job?.id ?? ""}`;
  const unedited: Draft = {
    sql: old?.sql ?? EXAMPLE,
    name: old?.job?.name ?? "rooms",
    parallelism: "",
    vars: old ? variableLines(old) : "",
    revision: old?.job?.revision,
  };
  const [restored] = useState((): Draft | null => JSON.parse(stored("sessionStorage", key) ?? "null"));
  const [draft, setDraft] = useState(restored ?? unedited);
  const [plan, setPlan] = useState("");
  const [format, setFormat] = useState<"dot" | "text">("dot");
  const [error, setError] = useState<Refusal | null>(null);
  const [preview, setPreview] = useState("");
  const [isBusy, setBusy] = useState(false);
  const [changes, setChanges] = useState<{ draft: Draft; planned: SubmitResponse } | null>(null);
  const [box, editor, newest] = [useRef<HTMLDivElement>(null), useRef<Editor>(null), useRef(draft)];
  const edit = (change: Partial<Draft>): void => {
    newest.current = { ...newest.current, ...change };
    store("sessionStorage", key, JSON.stringify(newest.current));
    setDraft(newest.current);
  };
  const running = useRef(false);
  const attempt = async (work: (request: SqlRequest) => Promise<void>): Promise<void> => {
    // A second click must not submit a second job.
    if (running.current) return;
    running.current = true;
    setBusy(true);
    try {
      await work(requestOf(newest.current));
      setError(null);
    } catch (error) {
      setError(refusalOf(error));
    }
    running.current = false;
    setBusy(false);
  };
  const startPreview = () =>
    attempt(async (request) => setPreview((await post<SubmitResponse>("previews", request)).job));
  // The draft may be older than this page, and must not undo the revisions since.
  const target = old && { replace: old.job?.id, expected_revision: draft.revision };
  const send = async (request: SqlRequest, planned: SubmitResponse): Promise<void> => {
    const accept_losses = codesOf(planned.losses);
    const { job, revision, notices } = await post<SubmitResponse>("jobs", { ...request, ...target, accept_losses });
    rememberVariables(job, revision || 1, request.vars);
    if (old) store("sessionStorage", key, null);
    else rememberNotices(job, notices);
    go("jobs", job, old ? "text" : "results");
  };
  const review = () =>
    attempt(async (request) => {
      const draft = newest.current;
      const planned = await post<SubmitResponse>("jobs", { ...request, ...target, dry_run: true });
      if (old || planned.losses.length > 0) setChanges({ draft, planned });
      else await send(request, planned);
    });
  const confirm = () => changes && attempt((request) => send(request, changes.planned));
  const discardDraft = (): void => {
    store("sessionStorage", key, null);
    location.reload();
  };
  const isOutdated = draft.revision !== unedited.revision;

  useEffect(() => {
    if (box.current) editor.current = module.createEditor(box.current, draft.sql, (sql) => edit({ sql }), startPreview);
    return () => editor.current?.destroy();
  }, []);
  useEffect(() => {
    // The editor fills the window, so results appear below it.
    if (preview || changes) window.scrollBy({ top: (box.current?.getBoundingClientRect().bottom ?? 0) - 160 });
  }, [preview, changes]);
  useEffect(() => editor.current?.mark(error), [error]);
  useEffect(() => {
    let isCurrent = true;
    const explain = async (): Promise<void> => {
      const answer = await (async () => post<ExplainResponse>("explain", { ...requestOf(draft), format }))().catch(
        refusalOf,
      );
      if (draft !== newest.current || !isCurrent) return;
      setPlan("text" in answer ? answer.text : "");
      setError("text" in answer ? null : answer);
    };
    const timer = setTimeout(explain, TYPING_MS);
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [draft, format]);

  const switchFormat = (): void => {
    setPlan("");
    setFormat(format === "dot" ? "text" : "dot");
  };
  const field = (name: "name" | "parallelism" | "vars") => ({
    value: draft[name],
    onInput: (event: { currentTarget: { value: string } }) => edit({ [name]: event.currentTarget.value }),
  });
  return (
    <>
      {old && restored && (
        <Note severity={isOutdated ? "warning" : "notice"}>
          <p>
            This is your earlier draft.{" "}
            {isOutdated && `The job has been changed since, and runs revision ${unedited.revision}. `}
            <button type="button" class="link" onClick={discardDraft}>
              Discard the draft
            </button>
          </p>
        </Note>
      )}
      <div class="split wide">
        <Card title="Query">
          <div class="editor" ref={box} />
          <div role="status">{error && <Failure error={error} goTo={() => editor.current?.goTo(error)} />}</div>
          <div class="fields">
            {!old && (
              <label>
                Name <input {...field("name")} size={14} />
              </label>
            )}
            <label>
              Parallelism{" "}
              <input
                {...field("parallelism")}
                type="number"
                min="1"
                max="1024"
                placeholder={String(old?.job?.parallelism ?? 1)}
              />
            </label>
            <label>
              Variables{" "}
              <textarea {...field("vars")} rows={Math.min(draft.vars.split("\n").length, 4)} placeholder="key=value" />
            </label>
            <span class="actions">
              <button type="button" aria-disabled={isBusy} aria-keyshortcuts="Control+Enter" onClick={startPreview}>
                Preview
              </button>
              <button type="button" class="primary" aria-disabled={isBusy} onClick={review}>
                {old ? "Show what would change" : "Submit"}
              </button>
            </span>
          </div>
        </Card>
        <Card
          title="Plan"
          actions={
            <button type="button" onClick={switchFormat}>
              {format === "dot" ? "Show as text" : "Show as graph"}
            </button>
          }
        >
          {plan ? (
            format === "dot" ? (
              <PlanGraph dot={plan} />
            ) : (
              <Code label="Plan">{plan}</Code>
            )
          ) : (
            <p class="empty">{error ? "The SQL could not be planned." : "Planning…"}</p>
          )}
        </Card>
      </div>
      {old && changes?.draft === draft && (
        <Changes planned={changes.planned} lines={module.diffLines(old.sql, draft.sql)} replace={confirm} />
      )}
      {!old && changes?.draft === draft && (
        <Card title="This job would repeat output">
          <Confirmation planned={changes.planned} label="Submit anyway" confirm={confirm} />
        </Card>
      )}
      {preview && <Preview key={preview} job={preview} />}
    </>
  );
}

/** `replaces`: the job whose SQL is being edited. */
export function Sql({ replaces }: { replaces?: string }): JSX.Element {
  const [loaded, setLoaded] = useState<{ value?: [EditorModule, JobDescription | undefined]; error?: Refusal }>({});
  useEffect(() => {
    const old = replaces ? get<JobDescription>(path`jobs/${replaces}`) : undefined;
    Promise.all([loadEditor(), old]).then(
      (value) => setLoaded({ value }),
      (error) => setLoaded({ error: refusalOf(error) }),
    );
  }, [replaces]);
  const [module, old] = loaded.value ?? [];
  return (
    <>
      <Title text={replaces ? `Edit ${old?.job?.name ?? replaces}` : "New job"}>
        <span class="muted">A preview (Ctrl+Enter) reads the real tables and writes nothing.</span>
      </Title>
      {module ? <Form module={module} old={old} /> : <Waiting topic={loaded} />}
    </>
  );
}
