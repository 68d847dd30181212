// A user reads the totals of a quiet job, stops and resumes it, and finds it among findings and ended jobs.

import assert from "node:assert/strict";
import { openDialog } from "./consent";
import type { Stage } from "./stage";

const LAPTOP = { width: 1366, height: 768 };

/** Only the first `rows` rows count, so the totals soon stop changing. */
const totals = (keys: number, rows: number): string => `
  CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000',
    'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000000000');
  CREATE TABLE totals (line BIGINT, parts BIGINT) WITH ('connector' = 'blackhole');
  INSERT INTO totals SELECT n % ${keys}, COUNT(*) FROM numbers WHERE n <= ${rows} GROUP BY n % ${keys};`;

async function seesTotals(stage: Stage): Promise<void> {
  const cells = stage.page.getByRole("region", { name: "Rows of totals" }).locator("td");
  await stage.until("the totals", async () => (await cells.allTextContents()).join() === "0,20,1,20,2,20,3,20,4,20");
}

export async function results(stage: Stage): Promise<void> {
  const { page } = stage;
  await stage.api("jobs", { name: "lines", sql: totals(5, 100), parallelism: 2 });
  await stage.go("jobs/lines/results");
  await seesTotals(stage);
  await stage.sees("The whole result has 5 rows");
  await stage.check("job-current-table");
  await page.getByRole("combobox", { name: "Show" }).selectOption("changes");
  await stage.sees("Newest rows first");
  await page.getByRole("combobox", { name: "Show" }).selectOption("table");

  await stage.api("jobs/lines/stop", { savepoint: "" });
  await stage.sees("The last result has 5 rows");
  await openDialog(stage, "Resume");
  await stage.use("button", "Resume", page.getByRole("dialog"));
  await page.waitForURL((url) => !url.hash.endsWith("/results"));
  await stage.use("link", "Results");
  await seesTotals(stage);

  await stage.api("jobs", { name: "many", sql: totals(2000, 2000) });
  await stage.go("jobs/many/results");
  await stage.sees("This is a sample: the result is too large");

  for (const name of ["a", "b", "c"]) await stage.api("jobs", { name, sql: totals(5, 100), parallelism: 64 });
  await page.setViewportSize(LAPTOP);
  await stage.go("");
  await page.locator(".findings > li").nth(2).waitFor();
  const jobs = page.getByRole("region", { name: "Jobs" }).locator("tbody tr");
  const thirdJob = await jobs.nth(2).boundingBox();
  assert.ok(thirdJob && thirdJob.y + thirdJob.height < LAPTOP.height, "jobs are on the first screen");
  assert.equal(await jobs.count(), 5);
  await stage.use("button", "Show 1 ended job");
  await jobs.nth(5).waitFor();
  await stage.check("overview-with-findings");
}
