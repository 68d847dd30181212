// A cluster with TLS: the page asks for a token, and shows and offers what the token's role allows.

import assert from "node:assert/strict";
import type { Stage } from "./stage";

export async function login(stage: Stage): Promise<void> {
  const { page } = stage;
  const { viewer = "", operator = "" } = stage.given;
  const logIn = async (token: string, tab = page): Promise<void> => {
    await tab.getByLabel("Token").fill(token);
    await tab.keyboard.press("Enter");
  };
  await stage.go("jobs/open/results");
  await logIn("ef1.wrong");
  await page.getByRole("alert").getByText(/token/).waitFor();
  await stage.check("login");

  // An operator watches the same topics, whose answers must not reach the viewer.
  const other = stage.watch(await stage.context.newPage());
  await stage.go("", other);
  await logIn(operator, other);
  await stage.sees("secret", other);
  await logIn(viewer);
  await stage.sees("Viewing rows requires the operator role");
  assert.equal(await page.getByRole("button", { name: "Cancel job" }).count(), 0);
  await page.reload();
  await stage.use("link", "Overview");
  await page.getByRole("link", { name: "open" }).waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /secret/);

  await stage.go("jobs/open/results", other);
  await other.getByRole("region", { name: "Rows of stdout" }).waitFor();
  const event = await page.evaluate(async (token) => {
    const headers = { authorization: `Bearer ${token}` };
    const { job, operators } = await (await fetch("api/v1/jobs/open/graph", { headers })).json();
    const stream = await fetch(`api/v1/stream?topic=jobs/${job}/operators/${operators.at(-1).id}/rows`, { headers });
    const reader = stream.body?.getReader();
    const first = await reader?.read();
    await reader?.cancel();
    return new TextDecoder().decode(first?.value);
  }, viewer);
  assert.match(event, /"error":{"code":"denied"/);

  await stage.ask("revoke");
  await page
    .getByRole("alert")
    .getByText(/has been revoked/)
    .waitFor();

  // The revoked token does not come back in place of the one that is remembered.
  await page.getByLabel("Stay logged in").check();
  await logIn(operator);
  await page.getByText("bert · operator").waitFor();
  await page.reload();
  await page.getByText("bert · operator").waitFor();

  await page.getByRole("button", { name: "Log out" }).click();
  for (const tab of [page, other]) await tab.getByRole("heading", { name: "Log in" }).waitFor();
  await other.reload();
  await other.getByRole("heading", { name: "Log in" }).waitFor();

  // A link logs in, and its token leaves the address bar.
  const linked = stage.watch(await stage.context.newPage());
  await linked.goto(`${stage.given.url}#token=${operator}`);
  await linked.getByText("bert · operator").waitFor();
  assert.equal(linked.url(), `${stage.given.url}#/`);
}
