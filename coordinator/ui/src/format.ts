// Formats numbers and times for display. A missing value is shown as a dash, never as 0.

import { now } from "./api/stream";

export type Known = number | null | undefined;

export const NOTHING = "–";

function scaled(value: number, units: string[]): string {
  const power = Math.min(Math.max(Math.floor(Math.log10(Math.abs(value) * 1.0005) / 3), 0), units.length - 1);
  return `${Number((value / 1000 ** power).toPrecision(3))}${units[power]}`;
}

const known =
  (show: (value: number) => string) =>
  (value: Known): string =>
    value == null ? NOTHING : show(value);

export const count = known((value) => scaled(value, ["", " k", " M", " G", " T"]));
export const rate = known((value) => `${count(value)}/s`);
export const size = known((value) => scaled(value, [" B", " kB", " MB", " GB", " TB"]));
/** Formats a ratio between 0 and 1. */
export const percent = known((value) => `${Math.round(value * 100)} %`);

export const duration = known((ms) => {
  if (ms < 1000) return `${Number(ms.toPrecision(3))} ms`;
  if (ms < 10_000) return `${Number((ms / 1000).toFixed(1))} s`;
  if (ms < 120_000) return `${Math.round(ms / 1000)} s`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${Math.round(ms / 3_600_000)} h` : `${Math.round(ms / 86_400_000)} days`;
});

/** The time elapsed since `atMs`, rounded to seconds or coarser. 0 means never. */
export function age(atMs: Known): string {
  if (!atMs) return NOTHING;
  const seconds = Math.max(Math.floor((now() - atMs) / 1000), 0);
  return seconds < 10 ? `${seconds} s` : duration(seconds * 1000);
}

export const ago = (atMs: Known): string => (atMs ? `${age(atMs)} ago` : NOTHING);

/** Formats a timestamp in UTC, like all EdgeFlow messages. */
export function moment(atMs: Known): string {
  const date = new Date(atMs ?? Number.NaN);
  return atMs && !Number.isNaN(date.getTime())
    ? date
        .toISOString()
        .replace("T", " ")
        .replace(/\.\d+Z$/, "")
    : NOTHING;
}

export const pairs = (map: Record<string, string>): string =>
  Object.entries(map)
    .map(([key, value]) => `${key}=${value}`)
    .join(", ");

/** `late_rows` and `IN_PROGRESS` as words. */
export const words = (name: string): string => name.toLowerCase().replaceAll("_", " ");

/** A CSS length. Preact adds no unit to a number in a style, and the browser then ignores it. */
export const px = (pixels: number): string => `${pixels}px`;
