// The button that starts an ended job again. Its dialog shows the outcome of a dry run.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { post } from "../../api/client";
import type { Job, SubmitResponse } from "../../api/types";
import { Action } from "../../parts/action";
import { Note, Sentence } from "../../parts/bits";
import { codesOf, Losses } from "../../parts/losses";
import { go } from "../../route";

export function Resume({ job }: { job: Job }): JSX.Element {
  const [planned, setPlanned] = useState<SubmitResponse | null>(null);
  const { notices = [], losses = [] } = planned ?? {};
  const check = async (): Promise<void> => {
    setPlanned(null);
    setPlanned(await post<SubmitResponse>("jobs", { resume: job.id, dry_run: true }));
  };
  const resume = async (): Promise<void> =>
    go("jobs", (await post<SubmitResponse>("jobs", { resume: job.id, accept_losses: codesOf(losses) })).job);

  return (
    <Action label="Resume" question={`Resume ${job.name}?`} check={check} run={resume}>
      <p>
        A new job continues from the savepoint or last checkpoint, with the same SQL, variables and parallelism. If
        there is neither, it starts from scratch.
      </p>
      {notices.map((notice) => (
        <Note key={notice} severity="notice">
          <Sentence text={notice} />
        </Note>
      ))}
      <Losses losses={losses} />
    </Action>
  );
}
