// A job of 40 operators in three tiers. `url` is the cloud, and `regional` the regional site, which has a gateway.

import assert from "node:assert/strict";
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
}
