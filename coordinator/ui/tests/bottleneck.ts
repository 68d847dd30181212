// A lookup's service becomes slow, and the page names that operator among those of its task. A second job has a hot key.

import assert from "node:assert/strict";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import type { JobGraph, Subtasks } from "../src/api/types";
import { type Stage, timed } from "./stage";
import { fitsZoomsAndPans } from "./views";

/** `device`: an expression over `n`, which is evenly spread. */
const text = (port: number, device: string): string => `
  SET 'execution.checkpointing.interval' = '10 min';
  CREATE TABLE readings (n INT, celsius DOUBLE, proc AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '60',
    'fields.n.min' = '0', 'fields.n.max' = '9999', 'fields.celsius.min' = '15', 'fields.celsius.max' = '90');
  CREATE TABLE assets (n INT, owner STRING) WITH ('connector' = 'http', 'url' = 'http://127.0.0.1:${port}/{n}', 'format' = 'json');
  CREATE TABLE alarms (device INT, mean DOUBLE, owner STRING) WITH ('connector' = 'blackhole');
  CREATE VIEW keyed AS SELECT *, ${device} AS device FROM readings;
  CREATE VIEW means AS SELECT n, device, proc, AVG(celsius) OVER (PARTITION BY device ORDER BY proc ROWS 9 PRECEDING) AS mean FROM keyed;
  INSERT INTO alarms SELECT device, mean, owner FROM means JOIN assets FOR SYSTEM_TIME AS OF means.proc ON means.n = assets.n;`;

export async function bottleneck(stage: Stage): Promise<void> {
  const { page } = stage;
  let delayMs = 0;
  const service = createServer((_, answer) => setTimeout(() => answer.end('{"owner": "line 3"}'), delayMs));
  await new Promise<void>((listens) => service.listen(0, "127.0.0.1", listens));
  const { port } = service.address() as AddressInfo;
  const first = page.locator(".findings li").first();

  await stage.api("jobs", { name: "cooling", sql: text(port, "n"), parallelism: 2 });
  await stage.go("jobs/cooling");
  await stage.sees("The job keeps up");
  delayMs = 1500;
  await timed("the slow operator is named after", () =>
    first.getByText(/^warning: LookupJoin.* is the bottleneck/).waitFor(),
  );
  assert.match(await page.locator(".node.blamed").innerText(), /^LookupJoin/);
  await stage.ask("cooling");
  assert.doesNotMatch((await page.locator(".node").allInnerTexts()).join(), /Calc/);
  await fitsZoomsAndPans(stage, "Graph");
  await stage.check("job-bottleneck");

  await stage.api("jobs", { name: "presses", sql: text(port, "IF(n < 9800, 0, n)"), parallelism: 4 });
  await stage.go("jobs/presses");
  await timed("the skewed subtask is named after", () => first.getByText(/skewed: subtask \d gets/).waitFor());
  const named = Number(/subtask (\d) gets/.exec(await first.innerText())?.[1]);
  const { operators } = await stage.api<JobGraph>("jobs/presses/graph");
  const over = operators.find((operator) => operator.kind === "Over")?.id;
  const { subtasks } = await stage.api<Subtasks>(`jobs/presses/operators/${over}/subtasks`);
  assert.equal(named, subtasks.sort((a, b) => b.rows_in - a.rows_in)[0]?.index);
  await stage.sees(`${named} (hot)`);
  await stage.check("job-skew");

  await stage.api("jobs", { name: "conveyors", sql: text(port, "n"), parallelism: 16 });
  await stage.go("");
  await stage.sees("needs 16 slots");
  await stage.check("overview");
  await page.getByRole("link", { name: "conveyors" }).first().click();
  await stage.sees(/w1has \d of 4 slots free/);
  await stage.picture("job-waiting-light");
}
