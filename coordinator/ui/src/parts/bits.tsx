// Small components shared by all views. A status has a label and a shape, never only a colour.

import type { ComponentChildren, JSX } from "preact";
import { useEffect } from "preact/hooks";
import type { Topic } from "../api/stream";
import { type Known, NOTHING, percent, words } from "../format";

type Children = { children?: ComponentChildren };

const SHAPES: Record<string, string> = {
  critical: "M5 1h6l4 4v6l-4 4H5l-4-4V5z",
  warning: "M8 1l7.500 14H.5z",
  notice: "M8 1l7 7-7 7-7-7z",
  ok: "M8 2a6 6 0 100 12A6 6 0 008 2z",
  off: "M3 3h10v10H3z",
};

export function Shape({ severity }: { severity: string }): JSX.Element {
  return (
    <svg class={`shape ${severity}`} viewBox="0 0 16 16" aria-hidden="true">
      <path d={SHAPES[severity]} />
    </svg>
  );
}

const SEVERITIES: Record<string, string> = {
  RUNNING: "ok",
  READY: "ok",
  CONNECTED: "ok",
  COMPLETED: "ok",
  CURRENT: "ok",
  DEPLOYING: "notice",
  STOPPING: "notice",
  IN_PROGRESS: "notice",
  SWITCHING: "notice",
  CORDONED: "notice",
  CATCHING_UP: "notice",
  PENDING: "warning",
  AWAY: "warning",
  CLONED: "warning",
  WAITING: "warning",
  STALLED: "warning",
  WARN: "warning",
  RESTARTING: "critical",
  FAILED: "critical",
  LOST: "critical",
  UNREACHABLE: "critical",
  SILENT: "warning",
  REFUSED: "critical",
  ERROR: "critical",
};

/** `severity` defaults to the severity of the state. */
export function Badge({
  state,
  severity = SEVERITIES[state] ?? "off",
}: {
  state: string;
  severity?: string;
}): JSX.Element {
  return state ? (
    <span class={`badge ${severity}`}>
      <Shape severity={severity} />
      {state === "AWAY" ? "offline" : words(state)}
    </span>
  ) : (
    <span>{NOTHING}</span>
  );
}

/** Renders a coordinator message, with backticked names as code. */
export function Sentence({ text }: { text: string }): JSX.Element {
  return <>{text.split(/`([^`]*)`/).map((part, index) => (index % 2 ? <code key={part}>{part}</code> : part))}</>;
}

export function Note({ severity, children }: Children & { severity: string }): JSX.Element {
  return (
    <div class={`note ${severity}`}>
      <Shape severity={severity} />
      <div>{children}</div>
    </div>
  );
}

export function Title({
  text,
  children,
  actions,
}: Children & { text: string; actions?: ComponentChildren }): JSX.Element {
  useEffect(() => {
    document.title = `${text} · EdgeFlow`;
  }, [text]);
  return (
    <div class="title">
      <h1>{text}</h1>
      {children}
      <span class="actions">{actions}</span>
    </div>
  );
}

export function Card({
  title,
  actions,
  children,
}: Children & { title: string; actions?: ComponentChildren }): JSX.Element {
  return (
    <section class="card">
      <div class="card-head">
        <h2>{title}</h2>
        {actions && <span class="actions">{actions}</span>}
      </div>
      {children}
    </section>
  );
}

/** Names with their values; `tiles` shows them large. */
export function Facts({ facts, tiles }: { facts: [string, ComponentChildren][]; tiles?: boolean }): JSX.Element {
  return (
    <dl class={tiles ? "tiles" : "facts"}>
      {facts.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value === "" ? NOTHING : value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** A ratio from 0 to 1, as a bar with a label. */
export function Meter({
  share,
  text = percent(share),
  severity,
}: {
  share: Known;
  text?: string;
  severity?: string;
}): JSX.Element {
  const width = `${Math.min(share ?? 0, 1) * 100}%`;
  return (
    <span class="meter">
      <span class="track">
        <span class={severity ?? ((share ?? 0) >= 0.8 ? "warning" : "")} style={{ width }} />
      </span>
      <span>{text}</span>
    </span>
  );
}

/** Text that may be wider than the page. */
export function Code({ label, children }: Children & { label: string }): JSX.Element {
  return (
    <section class="code" aria-label={label} tabIndex={0}>
      <pre>{children}</pre>
    </section>
  );
}

/** Placeholder for a topic that is loading or has failed. */
export function Waiting({ topic }: { topic: Topic<unknown> }): JSX.Element {
  return topic.error ? (
    <Note severity="warning">
      <Sentence text={topic.error.message} />
    </Note>
  ) : (
    <p class="empty">Loading…</p>
  );
}
