// Shows the first rows of a query. The preview is a job, which is cancelled when the user leaves it.

import type { JSX } from "preact";
import { useEffect } from "preact/hooks";
import { path, post } from "../../api/client";
import { useTopic } from "../../api/stream";
import type { JobDescription, JobGraph } from "../../api/types";
import { Note, Sentence, Waiting } from "../../parts/bits";
import { FindingList } from "../../parts/findings";
import { hasEnded } from "../job";
import { Results } from "../job/results";

export function Preview({ job }: { job: string }): JSX.Element {
  const topic = useTopic<JobGraph>(path`jobs/${job}/graph`);
  const { state = "", reason = "" } = useTopic<JobDescription>(path`jobs/${job}`).value?.job ?? {};
  useEffect(() => {
    // Errors are ignored: the preview has already ended, or will time out.
    const cancel = (): void => void post(path`jobs/${job}/cancel`, {}, true).catch(() => {});
    window.addEventListener("pagehide", cancel);
    return () => {
      window.removeEventListener("pagehide", cancel);
      cancel();
    };
  }, [job]);
  if (!topic.value) return <Waiting topic={topic} />;
  const losses = topic.value.findings.filter(({ kind }) => kind === "losses" || kind === "past_losses");
  const lead =
    state === "FAILED" ? "The preview has failed" : hasEnded(state) ? "Stopped reading" : "The preview is waiting";
  return (
    <>
      <div role="status">
        {reason && (
          <Note severity={state === "FAILED" ? "critical" : "notice"}>
            {lead}: <Sentence text={reason} />
          </Note>
        )}
      </div>
      {losses.length > 0 && <FindingList findings={losses} here={job} isBrief />}
      <Results graph={topic.value} isOver={hasEnded(state)} isPreview />
    </>
  );
}
