// A new user's first job, by keyboard alone: an underlined error, a preview, the rows, a replacement, a savepoint, the end.

import assert from "node:assert/strict";
import type { JobGraph, Overview } from "../src/api/types";
import { openDialog, replacesOnlyWhatItHasShown, warnsOfSecondJob } from "./consent";
import type { Stage } from "./stage";
import { keepsVariables, marksEventsInItsRange } from "./views";

export async function editor(stage: Stage): Promise<void> {
  const { page } = stage;
  const { keyboard } = page;
  const text = page.getByRole("textbox", { name: "SQL" });
  const dialog = page.getByRole("dialog");
  await stage.go("");
  await stage.sees("No job yet");
  await stage.use("link", "New job");
  await stage.sees("WindowAggregate");

  await stage.reach(text);
  for (const key of ["Control+End", "Backspace", "Backspace"]) await keyboard.press(key);
  await keyboard.type("\nHAVING '🌡' <> '' AND MAX(temprature) > 0");
  await stage.sees("did you mean");
  assert.equal(await page.locator(".cm-lintRange-error").innerText(), "temprature");
  await stage.check("editor-error");
  await page.reload();
  await stage.sees("MAX(temprature)");
  await stage.reach(text);
  for (const key of ["Control+End", "Shift+Home", "Backspace", "Control+Enter"]) await keyboard.press(key);
  const rows = page.getByRole("region", { name: "Rows of stdout" }).locator("tbody tr");
  await rows.nth(8).waitFor();
  assert.deepEqual((await stage.api<Overview>("overview")).job_rows, [], "a preview is not one of the jobs");
  await stage.check("editor-preview");

  await stage.use("button", "Submit");
  await stage.sees("Rows of the SELECT");
  await rows.nth(11).waitFor();
  assert.match(await rows.first().innerText(), /^[123]\s+\d{4}-\d\d-\d\d [\d:.]+Z?\s+\d+\s+[12]\d/);
  await stage.sees("mean by window_end");
  await stage.sees(/room = 1: [12]\d/);
  await stage.check("job-results");
  await stage.reach(page.getByRole("combobox", { name: "Table" }));
  await keyboard.press("ArrowDown");
  await page.getByRole("region", { name: "Rows of readings" }).locator("tbody tr").first().waitFor();

  await stage.use("link", "Checkpoints");
  await stage.use("button", "Take a savepoint");
  await stage.check("dialog");
  await stage.use("button", "Take a savepoint", dialog);
  await page.getByRole("region", { name: "Savepoints" }).getByText("completed").waitFor();
  await stage.sees(/Steps of checkpoint.*snapshot/);
  await stage.check("job-checkpoints");

  await stage.use("link", "Edit");
  await stage.reach(text);
  await keyboard.press("Control+End");
  await keyboard.type("HAVING COUNT(*) > 1;");
  await stage.use("button", "Show what would change");
  await stage.sees(/\+ HAVING COUNT.*WindowAggregate.*kept/);
  await stage.check("editor-replace");
  await stage.use("button", "Replace");
  await stage.sees(/Steps of the replace.*first row.*SQL, revision 2/);
  await stage.check("job-text");

  await stage.use("link", "Workers");
  await stage.sees("2 of 2 ready");
  await stage.check("workers");
  await stage.use("link", "w1");
  await stage.sees("Data address");
  await stage.check("worker");
  await stage.use("link", "Overview");
  await stage.use("link", "rooms");
  await stage.sees("The job keeps up");
  await stage.use("button", /^WindowAggregate/);
  await page.getByRole("heading", { name: /^WindowAggregate/ }).waitFor();
  assert.equal((await stage.api<JobGraph>("jobs/rooms/graph")).tasks.length, 1);
  await marksEventsInItsRange(stage);
  await openDialog(stage, "Cancel job");
  await stage.use("button", "Cancel job", dialog);
  await stage.sees("The job is cancelled");
  await keepsVariables(stage);
  await replacesOnlyWhatItHasShown(stage);
  await warnsOfSecondJob(stage);
}
