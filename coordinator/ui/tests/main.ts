// Plays one scene. `tests/harness/scene.rs` starts this with a cluster behind it, and does what the scene asks for.

import assert from "node:assert/strict";
import { bottleneck } from "./bottleneck";
import { coordinators } from "./coordinators";
import { editor } from "./editor";
import { fleet } from "./fleet";
import { flink } from "./flink";
import { frames } from "./frames";
import { login } from "./login";
import { results } from "./results";
import { scale } from "./scale";
import { Stage } from "./stage";
import { tabs } from "./tabs";
import { tiers } from "./tiers";

const SCENES = { bottleneck, coordinators, editor, fleet, flink, frames, login, results, scale, tabs, tiers };

const { scene, chromium, given } = JSON.parse(process.argv[2] ?? "");
const stage = await Stage.open(chromium, given);
try {
  await SCENES[scene as keyof typeof SCENES](stage);
  assert.deepEqual(stage.faults, []);
} catch (error) {
  console.error(error, stage.faults, await stage.page.locator("body").innerText());
  process.exitCode = 1;
}
await stage.close();
