// Requests to /api/v1, and the login. The token goes in a header and never in a cookie, so no other site can use it.

import { Signal } from "../signal";
import { forgetToken, getToken, saveToken } from "./token";
import type { Caller } from "./types";

export interface Refusal {
  code: string;
  message: string;
  place?: { line: number; column: number; width: number };
}

export class ApiError extends Error {
  constructor(
    readonly refusal: Refusal,
    readonly status?: number,
  ) {
    super(refusal.message);
  }
}

export function refusalOf(error: unknown): Refusal {
  if (error instanceof ApiError) return error.refusal;
  return {
    code: "unavailable",
    message: "The coordinator is not responding. It may or may not have received the request.",
  };
}

/** undefined: not known yet. null: the user has to log in. */
export const caller = new Signal<Caller | null | undefined>(undefined);

/** Why the coordinator has refused the token of a user who was logged in. */
export const loginEnded = new Signal("");

export const hasToken = (): boolean => getToken() !== null;

/** The path of a route, with each name encoded: path`jobs/${name}/graph`. */
export function path(texts: TemplateStringsArray, ...names: string[]): string {
  return String.raw({ raw: texts }, ...names.map(encodeURIComponent));
}

export async function request(route: string, init: RequestInit = {}): Promise<Response> {
  const token = getToken();
  try {
    return await send(route, init, token);
  } catch (error) {
    // The user may have logged in again while this request was in flight.
    if (error instanceof ApiError && error.status === 401 && token === getToken()) {
      if (token) forgetToken(token);
      if (token) loginEnded.set(error.message);
      caller.set(null);
    }
    throw error;
  }
}

async function send(route: string, init: RequestInit, token: string | null): Promise<Response> {
  const headers = { ...init.headers, ...(token ? { authorization: `Bearer ${token}` } : {}) };
  const response = await fetch(`api/v1/${route}`, { ...init, headers, cache: "no-store" });
  if (response.ok) return response;
  const text = await response.text();
  const isOurs = response.headers.get("content-type") === "application/json";
  throw new ApiError(
    isOurs ? JSON.parse(text) : { code: "unavailable", message: `Status ${response.status}: ${text}` },
    response.status,
  );
}

export async function get<T>(route: string): Promise<T> {
  return (await request(route)).json();
}

export async function post<T>(route: string, body: object = {}, keepalive = false): Promise<T> {
  const headers = { "content-type": "application/json", "x-edgeflow": "1" };
  return (await request(route, { method: "POST", headers, body: JSON.stringify(body), keepalive })).json();
}

export async function identify(): Promise<void> {
  caller.set(await get<Caller>("whoami"));
}

export async function logIn(secret: string, remember: boolean): Promise<void> {
  if (!/^[!-~]+$/.test(secret))
    throw new ApiError({ code: "invalid", message: "A token starts with ef1. and contains no spaces." });
  const who: Caller = await (await send("whoami", {}, secret)).json();
  saveToken(secret, remember);
  loginEnded.set("");
  caller.set(who);
}

/** Whether the user may change jobs; with `allJobs` also workers and models. */
export function mayOperate(allJobs = false): boolean {
  const who = caller.value;
  return !!who && who.role !== "viewer" && !(allJobs && who.jobs.length > 0);
}

/** Whether the user may submit and preview SQL. */
export function maySubmit(): boolean {
  return mayOperate() && !caller.value?.single_job;
}
