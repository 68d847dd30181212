// A site whose job `job` runs a detector on the cameras `door` and `till`.

import type { Stage } from "./stage";

export async function frames(stage: Stage): Promise<void> {
  await stage.go(`jobs/${stage.given.job}/results`);
  await stage.sees("Rows of detector");
  for (const camera of ["door", "till"]) {
    const frame = stage.page.getByRole("img", { name: `Newest frame ${camera}` });
    await stage.until(camera, () => frame.evaluate((image: HTMLImageElement) => image.naturalWidth === 320));
  }
  await stage.check("job-frames");
}
