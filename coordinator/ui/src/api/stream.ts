// The tab's single event stream. Components subscribe to topics, and the stream is reopened when the topics change or the
// connection breaks. A hidden tab has no stream.

import { useLayoutEffect } from "preact/hooks";
import { Signal, useSignal } from "../signal";
import { store, stored } from "../storage";
import { caller, type Refusal, request } from "./client";

export interface Topic<T> {
  value?: T;
  error?: Refusal;
}

/** `[x]` replaces, `[]` removes, and an object has the patches of parts. */
type Patch = [unknown] | [] | { [key: string]: Patch };

interface Event {
  now_ms: number;
  topics: Record<string, Topic<unknown> & { patch?: Patch }>;
}

const AGAIN_MS = 1000;
/** An event arrives every second. A connection that is silent for this long is considered dead. */
const SILENCE_MS = 12_000;

const watchers = new Map<string, number>();
const topics = new Map<string, Topic<unknown>>();
/** The coordinator's time at the last event. */
const tick = new Signal(0);
/** When the coordinator stopped responding. */
export const lostSince = new Signal<number | null>(null);

const browser = stored("localStorage", "browser") ?? Math.random().toString(36).slice(2);
store("localStorage", "browser", browser);

let clockOffset = 0;
let connection: AbortController | undefined;
let timer: number | undefined;

/** The coordinator's time: the clock of the browser may be wrong. */
export const now = (): number => Date.now() + clockOffset;

/** Applies a patch. Unchanged parts keep their object identity. */
function patched(old: unknown, patch: Patch): unknown {
  if (Array.isArray(patch)) return patch[0];
  const entries = new Map(Object.entries(old as object));
  for (const [key, change] of Object.entries(patch)) {
    const value = patched(entries.get(key), change);
    if (value === undefined) entries.delete(key);
    else entries.set(key, value);
  }
  return Array.isArray(old) ? [...entries.values()] : Object.fromEntries(entries);
}

function take(event: Event): void {
  clockOffset = event.now_ms - Date.now();
  for (const [name, { value, patch, error }] of Object.entries(event.topics)) {
    const old = topics.get(name)?.value;
    // While a coordinator starts, the UI keeps the previous value.
    if (error) topics.set(name, { error, value: error.code === "unavailable" ? old : undefined });
    else topics.set(name, { value: patch ? patched(old, patch) : value });
  }
  lostSince.set(null);
  tick.set(event.now_ms);
}

async function follow(own: AbortController): Promise<void> {
  const query = new URLSearchParams([...[...watchers.keys()].map((name) => ["topic", name]), ["browser", browser]]);
  let watchdog = 0;
  const wait = (): void => {
    clearTimeout(watchdog);
    watchdog = window.setTimeout(() => own.abort(), SILENCE_MS);
  };
  try {
    wait();
    const response = await request(`stream?${query}`, { signal: own.signal });
    const reader = (response.body as ReadableStream<Uint8Array>).getReader();
    const decoder = new TextDecoder();
    let rest = "";
    for (let part = await reader.read(); !part.done && own === connection; part = await reader.read()) {
      wait();
      const events = (rest + decoder.decode(part.value, { stream: true })).split("\n\n");
      rest = events.pop() ?? "";
      for (const event of events) take(JSON.parse(event.slice("data: ".length)));
    }
  } catch {
    if (own === connection) lostSince.set(lostSince.value ?? now());
  }
  clearTimeout(watchdog);
  if (own === connection) connect(AGAIN_MS);
}

function connect(afterMs = 0): void {
  clearTimeout(timer);
  const old = connection;
  connection = undefined;
  old?.abort();
  timer = window.setTimeout(() => {
    for (const name of topics.keys()) if (!watchers.has(name)) topics.delete(name);
    if (document.hidden || watchers.size === 0 || caller.value === null) return;
    connection = new AbortController();
    void follow(connection);
  }, afterMs);
}

document.addEventListener("visibilitychange", () => connect());

/** Subscribes to the latest response of a GET route, or to nothing if null. The component re-renders every second. */
export function useTopic<T>(name: string | null): Topic<T> {
  useSignal(tick);
  useLayoutEffect(() => {
    if (name === null) return;
    const count = (change: number): void => {
      const before = watchers.get(name) ?? 0;
      if (before + change > 0) watchers.set(name, before + change);
      else watchers.delete(name);
      if (before === 0 || !watchers.has(name)) connect();
    };
    count(1);
    return () => count(-1);
  }, [name]);
  return ((name !== null && topics.get(name)) || {}) as Topic<T>;
}
