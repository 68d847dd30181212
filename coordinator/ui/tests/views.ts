// Checks of graphs, tables and charts that several scenes share.

import assert from "node:assert/strict";
import type { Locator } from "playwright-core";
import type { ModelDescription } from "../src/api/types";
import type { Stage } from "./stage";

/** The number of operators that are not completely visible in a graph. */
const hidden = (graph: Locator): Promise<number> =>
  graph.evaluate((element) => {
    const outer = element.getBoundingClientRect();
    const boxes = [...element.querySelectorAll(".node")].map((node) => node.getBoundingClientRect());
    return boxes.filter(
      (box) => box.left < outer.left || box.right > outer.right || box.top < outer.top || box.bottom > outer.bottom,
    ).length;
  });

export async function fitsZoomsAndPans(stage: Stage, name: string): Promise<void> {
  const { page } = stage;
  const graph = page.getByRole("region", { name, exact: true });
  await graph.locator(".node").first().waitFor();
  await stage.until("the whole graph", async () => (await hidden(graph)) === 0);
  for (let step = 0; step < 2; step++) await stage.use("button", "Zoom in");
  await stage.until("a graph larger than its viewport", async () => (await hidden(graph)) > 0);
  const position = (): Promise<number> => graph.evaluate((element) => element.scrollLeft + element.scrollTop);
  await graph.hover({ position: { x: 100, y: 60 } });
  const [before, box] = [await position(), await graph.boundingBox()];
  await page.mouse.down();
  await page.mouse.move((box?.x ?? 0) + 150, (box?.y ?? 0) + 90, { steps: 3 });
  await page.mouse.up();
  await stage.until("a dragged graph", async () => (await position()) < before);
  await stage.use("button", "Fit");
  await stage.until("the whole graph again", async () => (await hidden(graph)) === 0);
}

export async function marksEventsInItsRange(stage: Stage): Promise<void> {
  const { page } = stage;
  // A mocked stream has points and events from ten minutes ago and from now.
  const now = Date.now();
  const charts = {
    charts: [{ name: "rows_in", at_ms: [now - 600_000, now - 590_000, now - 5000, now], values: [1, 1, 2, 2] }],
  };
  const event = (sequence: number, ageMs: number) => ({
    sequence,
    at_ms: now - ageMs,
    kind: "RESCALE",
    message: "<b>",
  });
  const topics = (url: string): [string, object][] =>
    new URL(url).searchParams
      .getAll("topic")
      .map((name): [string, object] => [
        name,
        name.endsWith("/charts") ? charts : { events: [event(1, 595_000), event(2, 2000)] },
      ]);
  await page.route(/api\/v1\/stream/, async (route) => {
    const answers = topics(route.request().url()).map(async ([name, value]) => [
      name,
      { value: /\/(charts|events)$/.test(name) ? value : await stage.api(name) },
    ]);
    const data = JSON.stringify({ now_ms: Date.now(), topics: Object.fromEntries(await Promise.all(answers)) });
    await route.fulfill({ body: `data: ${data}\n\n` });
  });
  await page.reload();
  const marks = page.locator(".chart").first().locator('.mark[title$="rescale: <b>"]');
  await stage.until("both marks", async () => (await marks.count()) === 2);
  await page.getByRole("combobox", { name: "Time range" }).selectOption("5");
  await stage.until("only the recent mark", async () => (await marks.count()) === 1);
  await page.unrouteAll({ behavior: "wait" });
  await page.reload();
}

/** The comparison is mocked, because it depends on noise whether a real learner keeps its previous winner. */
export async function explainsChosenAlgorithm(stage: Stage, name: string): Promise<void> {
  const model = await stage.api<ModelDescription>(`models/${name}`);
  const compared = [
    { name: "boosted-trees", loss: 0.31, chosen: false },
    { name: "naive-bayes", loss: 0.32, chosen: true },
  ];
  const value = { ...model, versions: model.versions.map((version) => ({ ...version, compared })) };
  const data = JSON.stringify({ now_ms: Date.now(), topics: { [`models/${name}`]: { value } } });

  const page = stage.watch(await stage.context.newPage());
  await page.route(/api\/v1\/stream/, (route) => route.fulfill({ body: `data: ${data}\n\n` }));
  await stage.go(`models/${name}`, page);
  await stage.sees("The lowest loss was not chosen", page);
  await page.close();
}

/** Editing a job shows its variables, and plans with them. */
export async function keepsVariables(stage: Stage): Promise<void> {
  const { page } = stage;
  const sql = `CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '\${rate}'); -- \${unused}
    SELECT n FROM t WHERE n > 3;`;
  await stage.api("jobs", { name: "variables", sql, vars: { rate: "2" } });
  await stage.go("sql/variables");
  const field = page.getByRole("textbox", { name: "Variables" });
  assert.match(await field.inputValue(), /^rate(=2)?$/);
  await field.fill("rate=3");
  await page.locator(".node", { hasText: /Filter.*n > 3/ }).waitFor();
  await stage.use("button", "Show what would change");
  await stage.use("button", "Replace");
  await stage.sees("SQL, revision 2");
  await stage.sees(/Guarantees from end to end.*Weakest link.*To strengthen it.*at-least-once\s*sink /);
  await page.locator(".listing .cm-lineNumbers").getByText("2", { exact: true }).waitFor();
  await page.locator(".listing .cm-line span", { hasText: /^SELECT$/ }).waitFor();
  await stage.use("link", "Edit");
  assert.equal(await field.inputValue(), "rate=3");
  await page.locator(".node", { hasText: "Source(t)" }).waitFor();
  await stage.api("jobs/variables/cancel", {});
}
