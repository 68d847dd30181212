// A job of 40 operators in three tiers. `url` is the cloud, and `regional` the regional site, which has a gateway.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { COLD_STORES } from "./cold-stores";
import type { Stage } from "./stage";
import { fitsZoomsAndPans } from "./views";

export async function tiers(stage: Stage): Promise<void> {
  const { page } = stage;
  await stage.api("jobs", { name: "cold-stores", sql: COLD_STORES, vars: { rate: "10" } });
  await stage.go("jobs/cold-stores/tiers");
  await stage.sees(/gateway1 of 1 connectedbacklog \d/);
  await stage.sees(/regional1 of 1 connectedbacklog \d/);
  assert.deepEqual(await page.locator(".tier > b").allTextContents(), ["gateway", "regional", "cloud"]);
  assert.ok((await page.locator(".node").count()) >= 40);
  assert.equal(await page.locator(".uplink").count(), await page.locator(".node", { hasText: /^Send/ }).count());
  await stage.sees(/Filtercelsius > 8.*% busy/);
  await fitsZoomsAndPans(stage, "Plan graph");
  await stage.check("job-tiers");
  await stage.use("link", "Graph");
  await fitsZoomsAndPans(stage, "Graph");
  await stage.check("job-graph");

  await page.goto(stage.given.regional as string);
  await stage.use("link", /^cold-stores/);
  await stage.sees("managed by the parent coordinator");
  assert.equal(await page.getByRole("button", { name: /^(Cancel job|Stop|Rescale)$/ }).count(), 0);

  await stage.api("jobs/cold-stores/cancel", { force: true });
  await showsWholeHeadings(stage);
  await showsStalledSite(stage);
}

const SOURCE = `CREATE TABLE ticks (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5', 'tier' = 'regional');`;

/** The graph of a linear job is narrower than the heading of its tier. */
async function showsWholeHeadings(stage: Stage): Promise<void> {
  const sql = `${SOURCE} CREATE TABLE archive (n INT) WITH ('connector' = 'blackhole');
    INSERT INTO archive SELECT n FROM ticks;`;
  await stage.api("jobs", { name: "linear", sql });
  await stage.go("jobs/linear/tiers");

  const heading = await stage.page.locator(".tier", { hasText: /connectedbacklog \d/ }).boundingBox();
  const band = await stage.page.locator(".graph rect").first().boundingBox();
  assert.ok(heading && band && heading.x + heading.width < band.x + band.width);
}

async function showsStalledSite(stage: Stage): Promise<void> {
  const { page } = stage;
  const server = createServer((_, response) => response.writeHead(503).end()).listen(0, "127.0.0.1");
  await once(server, "listening");
  const sql = `${SOURCE} CREATE TABLE hook (n INT) WITH ('connector' = 'http', 'format' = 'json', 'tier' = 'regional',
      'url' = 'http://127.0.0.1:${(server.address() as AddressInfo).port}/');
    INSERT INTO hook SELECT n FROM ticks;`;
  await stage.api("jobs", { name: "alarms", sql });
  await stage.go("sites");
  await page.locator(".badge.warning", { hasText: "stalled" }).waitFor();
  await stage.check("sites-stalled");

  await page.goto(stage.given.regional as string);
  await stage.use("link", /^alarms/);
  await stage.sees("Only the parent coordinator can change this job");
  assert.equal(await page.getByText("--replace").count(), 0);
  await stage.api("jobs/alarms/cancel", { force: true });
}
