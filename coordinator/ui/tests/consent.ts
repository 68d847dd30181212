// Actions that lose something show it first, and are refused if what they have shown is out of date.

import assert from "node:assert/strict";
import type { JobDescription } from "../src/api/types";
import type { Stage } from "./stage";

const TOTALS = `SET 'execution.checkpointing.interval' = '1 s';
  CREATE TABLE t (k INT, n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '\${rate}');
  SELECT k, \${totals} FROM t GROUP BY k;`;

/** Opens the dialog of an action, and waits for its dry run. */
export async function openDialog(stage: Stage, action: string): Promise<void> {
  await stage.use("button", action);
  await stage.page.getByRole("dialog").locator('[type="submit"]:not([aria-disabled="true"])').waitFor();
}

export async function replacesOnlyWhatItHasShown(stage: Stage): Promise<void> {
  const { page } = stage;
  const describe = async () => (await stage.api<JobDescription>("jobs/totals")).job;
  const compare = async (): Promise<void> => {
    await page.getByRole("textbox", { name: "Variables" }).fill("rate=2\ntotals=COUNT(*), MAX(n)");
    await stage.use("button", "Show what would change");
    await stage.sees(/partly kept.*lacks the earlier rows/);
  };
  await stage.api("jobs", { name: "totals", sql: TOTALS, vars: { rate: "2", totals: "COUNT(*)" } });
  await stage.until("a checkpoint", async () => Boolean((await describe())?.last_checkpoint));

  await stage.go("sql/totals");
  await compare();
  await stage.check("editor-losses");
  await stage.api("jobs", { replace: "totals", sql: TOTALS, vars: { rate: "3", totals: "COUNT(*)" } });
  await stage.until("the other user's revision", async () => (await describe())?.revision === 2);
  await page.getByRole("checkbox").check();
  await stage.until("the refusal", async () => {
    await page.getByRole("button", { name: "Replace" }).click();
    return (await page.getByText("this change was made for revision 1").count()) > 0;
  });

  await page.reload();
  await stage.sees("The job has been changed since, and runs revision 2");
  await Promise.all([page.waitForEvent("load"), stage.use("button", "Discard the draft")]);
  await compare();
  assert.equal(await page.locator("input[type=checkbox]:invalid").count(), 1, "the form needs the consent");
  await page.getByRole("checkbox").check();
  await stage.use("button", "Replace");
  await stage.sees("SQL, revision 3");
}

export async function warnsOfSecondJob(stage: Stage): Promise<void> {
  await stage.go("sql");
  await stage.page.getByRole("textbox", { name: "Name" }).fill("totals");
  await stage.use("button", "Submit");
  await stage.sees(/This job would repeat output.*is also named totals/);
  await stage.api("jobs/totals/cancel", {});
}

/** The champion of `wear` is version 2. */
export async function rollsBackOnlyTheVersionShown(stage: Stage): Promise<void> {
  const dialog = stage.page.getByRole("dialog");
  await openDialog(stage, "Roll back");
  await dialog.getByText("Demotes the champion, v2. All jobs go back to v1.").waitFor();
  await stage.api("models/wear/changes", { action: "promote", version: 1 });
  await stage.use("button", "Roll back", dialog);
  await dialog.getByText("is not the version that a rollback would withdraw").waitFor();
  await stage.use("button", "Back", dialog);
}

/** The job of the current view has a part at the offline site `plant-a`. */
export async function listsRowsLostByCancelling(stage: Stage): Promise<void> {
  const dialog = stage.page.getByRole("dialog");
  await openDialog(stage, "Cancel job");
  await dialog.getByText(/the rows that wait at offline sites are deleted: .?plant-a/i).waitFor();
  assert.equal(await dialog.locator("input[type=checkbox]:invalid").count(), 1, "the form needs the consent");
  await stage.use("button", "Back", dialog);
}
