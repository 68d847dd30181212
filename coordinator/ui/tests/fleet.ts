// A site loses its link, and the page names it. Markup in names, SQL, rows and errors stays text. Each answer of the API is as the
// OpenAPI file describes it.

import assert from "node:assert/strict";
import type { Fleet, JobGraph } from "../src/api/types";
import { listsRowsLostByCancelling, rollsBackOnlyTheVersionShown } from "./consent";
import { conforms } from "./openapi";
import { type Stage, timed } from "./stage";
import { explainsChosenAlgorithm } from "./views";

export async function fleet(stage: Stage): Promise<void> {
  const { page } = stage;
  const markup = stage.given.markup as string;
  const staysText = async (place: string, text: string): Promise<void> => {
    await stage.go(place);
    await stage.sees(text);
    assert.equal(await page.locator("main img, main script").count(), 0, place);
  };
  const source = `CREATE TABLE \`${markup}\` (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5'); -- </pre><script>alert(2)</script>\n`;
  const device = `'${markup}' || CAST(MOD(n, 2) AS STRING)`;
  await stage.api("jobs", {
    name: markup,
    sql: `${source}SELECT ${device} AS \`<script>alert(3)</script>\`, n FROM \`${markup}\`;`,
  });
  await stage.api("jobs", { name: "meters", sql: `${source}SELECT CAST(${device} AS INT) FROM \`${markup}\`;` });
  const job = `jobs/${encodeURIComponent(markup)}`;
  await staysText("", markup);
  await staysText(job, `Source(${markup})`);
  await staysText(`${job}/results`, `${markup}1`);
  await staysText(`${job}/text`, "</pre><script>alert(2)</script>");
  await staysText(`sql/${encodeURIComponent(markup)}`, `Source(${markup}`);
  await staysText(`sites/${encodeURIComponent(markup)}`, "pumps");
  await staysText(`workers/${encodeURIComponent(markup)}`, `there is no worker ${markup}`);
  await staysText("jobs/meters/failures", "times since");
  for (const name of ["Failures", "Events", "Log"])
    await page.getByRole("region", { name }).getByText(markup).first().waitFor();
  await stage.check("job-failures");

  await explainsChosenAlgorithm(stage, "wear");
  await stage.go("models");
  await stage.sees("wear");
  await stage.check("models");
  await stage.use("link", "wear");
  await stage.sees("Versions");
  assert.equal(await page.getByRole("button", { name: "Roll back" }).count(), 0, "there is no earlier champion");
  await stage.api("models/wear/changes", { action: "rollout", version: 2 });
  await page
    .getByRole("region", { name: "Comparison" })
    .filter({ hasText: /Champion v1Candidate v2.*Guard errors.*% of/ })
    .waitFor();
  await stage.check("model-rollout");
  await stage.use("button", "Promote");
  await stage.use("button", "Promote", page.getByRole("dialog"));
  await page.getByRole("region", { name: "Uses" }).locator('[data-label="Version"]').getByText("v2").first().waitFor();
  await stage.check("model");
  await rollsBackOnlyTheVersionShown(stage);

  await stage.go("jobs/pumps");
  await stage.until("the site's rate", async () =>
    (await stage.api<Fleet>("fleet")).sites.every((site) => site.backlog?.bytes_per_hour),
  );
  await stage.ask("cut");
  const first = page.locator(".findings li").first();
  await timed("the site is named after", () =>
    first.getByText(/Site plant-a has been offline .* its disk fills/).waitFor(),
  );
  await stage.check("job-site");
  await listsRowsLostByCancelling(stage);
  await stage.use("link", "Tiers");
  await stage.sees(/gateway1 of 2 connectedbacklog about \d/);
  assert.equal(await page.locator(".uplink").count(), 1);
  await stage.check("job-site-tiers");
  await staysText("sites", markup);
  await stage.sees("1 of 2 connected");
  await stage.check("sites");
  await stage.use("link", "plant-a");
  await stage.sees("as last reported by the site");
  await stage.check("site");

  const { operators } = await stage.api<JobGraph>("jobs/meters/graph");
  const { workers } = await stage.api<{ workers: { id: string }[] }>("workers");
  await conforms(stage, {
    job: "meters",
    operator: operators[0]?.id,
    table: "stdout",
    worker: workers[0]?.id,
    site: "plant-a",
    model: "wear",
  });
}
