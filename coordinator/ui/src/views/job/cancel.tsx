// The button that cancels a job. Its dialog shows the rows that sites would lose.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { path, post } from "../../api/client";
import type { CancelJobResponse, Job, ListedLoss } from "../../api/types";
import { Action } from "../../parts/action";
import { codesOf, Losses } from "../../parts/losses";

export function Cancel({ job }: { job: Job }): JSX.Element {
  const route = path`jobs/${job.id}/cancel`;
  const [losses, setLosses] = useState<ListedLoss[]>([]);
  const check = async (): Promise<void> => setLosses((await post<CancelJobResponse>(route, { dry_run: true })).losses);
  const cancel = (): Promise<unknown> =>
    post(route, { accept_losses: codesOf(losses) }).catch(async (error) => {
      // The losses may have changed while the dialog was open.
      await check();
      throw error;
    });

  return (
    <Action label="Cancel job" question={`Cancel ${job.name}?`} isDangerous check={check} run={cancel}>
      <p>
        The job ends immediately. Results since its last checkpoint are not committed, and rows buffered for it at sites
        or brokers are deleted.
      </p>
      <Losses losses={losses} />
    </Action>
  );
}
