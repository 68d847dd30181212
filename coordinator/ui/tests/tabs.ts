// Seven visible tabs of one browser over HTTP/1.1, which has six connections. Then the coordinator is killed and started again.

import assert from "node:assert/strict";
import type { Page } from "playwright-core";
import type { Charts } from "../src/api/types";
import { type Stage, timed } from "./stage";

export async function tabs(stage: Stage): Promise<void> {
  const pages = [stage.page];
  while (pages.length < 7) pages.push(stage.watch(await stage.context.newPage()));
  for (const page of pages) await stage.go("jobs/ticks/results", page);
  const newest = (page: Page): Promise<string> =>
    page.getByRole("region", { name: "Rows of stdout" }).locator("tbody tr").first().innerText();
  const lives = async (page: Page): Promise<void> => {
    assert.equal(await page.evaluate(() => document.hidden), false);
    const before = await newest(page);
    await stage.until("a newer row", async () => (await newest(page)) !== before);
  };
  await Promise.all(pages.map(lives));
  await Promise.all(pages.map(lives));

  const points = async (): Promise<number[]> => (await stage.api<Charts>("jobs/ticks/charts")).charts[0]?.at_ms ?? [];
  await stage.until("points of a chart", async () => (await points()).length >= 2);
  // The newest point may not be in the file yet.
  const before = (await points()).slice(0, -1);
  await stage.ask("kill");
  for (const page of pages) await stage.sees("The coordinator has not responded since", page);
  assert.ok(await newest(stage.page), "the rows stay on the page");
  await stage.picture("lost-light");
  await timed("all tabs resume after", async () => {
    await stage.ask("start");
    for (const page of pages) await page.getByText("has not responded").waitFor({ state: "detached" });
  });
  await Promise.all(pages.map(lives));
  assert.deepEqual((await points()).slice(0, before.length), before, "the charts outlive the coordinator");
  await stage.page.reload();
  await lives(stage.page);
}
