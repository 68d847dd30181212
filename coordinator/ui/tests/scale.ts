// The page over a large cluster, for `ef-bench coordinator --browser`: the time until each view has its rows, and its longest task.

import { setTimeout as sleep } from "node:timers/promises";
import type { Stage } from "./stage";

const VIEWS = [
  ["", "Jobs"],
  ["workers", "Workers"],
  ["sites", "Sites"],
  ["jobs/wide", "Subtasks"],
] as const;

const WATCHED_MS = 10_000;

interface Measured {
  /** The start and the length of each long frame. */
  frames: [number, number][];
  rows?: number;
}

export async function scale(stage: Stage): Promise<void> {
  for (const [place, table] of VIEWS) {
    const page = stage.watch(await stage.context.newPage());
    await page.addInitScript((table) => {
      const measured: Measured = { frames: [] };
      Object.assign(window, { measured });
      new PerformanceObserver((list) => {
        for (const { startTime, duration } of list.getEntries()) measured.frames.push([startTime, duration]);
      }).observe({ type: "long-animation-frame", buffered: true });
      new MutationObserver(() => {
        if (document.querySelector(`[aria-label="${table}"] tbody tr`)) measured.rows ??= performance.now();
      }).observe(document, { childList: true, subtree: true });
    }, table);
    await stage.go(place, page);
    await page.getByRole("region", { name: table }).waitFor();
    await sleep(WATCHED_MS);
    await page.getByRole("region", { name: table }).getByRole("button").first().click();
    await page.getByRole("searchbox").first().pressSequentially("12");
    await sleep(1000);
    const [paint, { frames, rows = 0 }] = await page.evaluate(() => {
      const paint = performance.getEntriesByName("first-contentful-paint")[0]?.startTime ?? 0;
      return [paint, (window as unknown as { measured: Measured }).measured] as const;
    });
    // The browser reports only frames of 50 ms or more.
    const longest = (isLoading: boolean): number =>
      Math.round(Math.max(0, ...frames.filter(([start]) => start < rows === isLoading).map(([, length]) => length)));
    const figures = {
      view: place || "overview",
      first_paint_ms: Math.round(paint),
      rows_ms: Math.round(rows),
      longest_frame_loading_ms: longest(true),
      longest_frame_ms: longest(false),
    };
    console.log(JSON.stringify(figures));
    await page.close();
  }
}
