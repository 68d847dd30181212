// The page is served by a follower while the leader is killed.

import type { Stage } from "./stage";

export async function coordinators(stage: Stage): Promise<void> {
  await stage.go("workers");
  await stage.sees("Coordinators: 1 may fail");
  await stage.ask("kill the leader");
  await stage.sees("Coordinators: no more may fail");
  await stage.sees(/unreachable/i);
  await stage.sees("1 of 1 ready");
  await stage.check("coordinators");

  await stage.go("");
  await stage.page
    .locator(".findings li", { hasText: /Coordinator / })
    .getByRole("link")
    .first()
    .click();
  await stage.sees("Coordinators: no more may fail");
}
