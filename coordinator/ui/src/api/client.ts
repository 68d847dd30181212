// Requests to /api/v1, and the login. The token goes in a header and never in a cookie, so no other site can use it.

import { Signal } from "../signal";
import { store, stored } from "../storage";
import type { Caller } from "./types";

export interface Refusal {
  code: string;
  message: string;
  place?: { line: number; column: number; width: number };
}

export class ApiError extends Error {
  constructor(readonly refusal: Refusal) {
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

let token = stored("sessionStorage", "token") ?? stored("localStorage", "token");

export const hasToken = (): boolean => token !== null;

/** The path of a route, with each name encoded: path`jobs/${name}/graph`. */
export function path(texts: TemplateStringsArray, ...names: string[]): string {
  return String.raw({ raw: texts }, ...names.map(encodeURIComponent));
}

export async function request(route: string, init: RequestInit = {}): Promise<Response> {
  const headers = { ...init.headers, ...(token ? { authorization: `Bearer ${token}` } : {}) };
  const response = await fetch(`api/v1/${route}`, { ...init, headers, cache: "no-store" });
  if (response.ok) return response;
  if (response.status === 401) caller.set(null);
  const text = await response.text();
  const isOurs = response.headers.get("content-type") === "application/json";
  throw new ApiError(
    isOurs ? JSON.parse(text) : { code: "unavailable", message: `Status ${response.status}: ${text}` },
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
  token = secret;
  await identify();
  store(remember ? "localStorage" : "sessionStorage", "token", secret);
}

export function logOut(): void {
  store("localStorage", "token", null);
  store("sessionStorage", "token", null);
  location.reload();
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
