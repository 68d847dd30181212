// The job view: findings, actions and tabs.

import type { JSX } from "preact";
import { mayOperate, maySubmit, path, post } from "../api/client";
import { useTopic } from "../api/stream";
import type { Job as Described, JobDescription, JobGraph } from "../api/types";
import { age } from "../format";
import { Action } from "../parts/action";
import { Badge, Note, Sentence, Title, Waiting } from "../parts/bits";
import { FindingList } from "../parts/findings";
import { href } from "../route";
import { Cancel } from "./job/cancel";
import { Checkpoints } from "./job/checkpoints";
import { Failures } from "./job/failures";
import { Load } from "./job/load";
import { Results } from "./job/results";
import { Resume } from "./job/resume";
import { Text } from "./job/text";
import { Tiers } from "./job/tiers";
import { recallNotices } from "./sql/notices";

export const hasEnded = (state: string): boolean => ["FINISHED", "CANCELLED", "FAILED"].includes(state);

/** Whether the job is a part of a job of the parent coordinator, which alone may change it. */
const isFromParent = ({ id, part }: Described): boolean => !!part && id.startsWith(`${part.job}.`);

const TABS = [
  ["", "Graph"],
  ["tiers", "Tiers"],
  ["results", "Results"],
  ["checkpoints", "Checkpoints"],
  ["failures", "Failures and logs"],
  ["text", "SQL and changes"],
] as const;

function Actions({ job }: { job: Described }): JSX.Element {
  const route = path`jobs/${job.id}`;
  const stop = (form: FormData): Promise<unknown> =>
    post(`${route}/stop`, form.get("how") === "drain" ? { drain: true } : { savepoint: "" });
  return (
    <>
      {maySubmit() && (
        <a class="button" href={href("sql", job.id)}>
          Edit
        </a>
      )}
      <Action
        label="Rescale"
        question={`Rescale ${job.name}?`}
        run={(form) => post(`${route}/rescale`, { parallelism: Number(form.get("subtasks")) })}
      >
        <p>The job takes a checkpoint and resumes from it. No row is lost or counted twice.</p>
        <label>
          Parallelism{" "}
          <input name="subtasks" type="number" min="1" max="1024" required defaultValue={String(job.parallelism)} />
        </label>
      </Action>
      <Action label="Stop" question={`Stop ${job.name}?`} run={stop}>
        <label class="check">
          <input type="radio" name="how" value="savepoint" defaultChecked /> With a savepoint, so that the job can be
          resumed
        </label>
        <label class="check">
          <input type="radio" name="how" value="drain" /> Drain: fire all open windows and stop permanently
        </label>
      </Action>
      <Cancel job={job} />
    </>
  );
}

export function Job({ job: named, tab }: { job: string; tab: string }): JSX.Element {
  const topic = useTopic<JobDescription>(path`jobs/${named}`);
  const graph = useTopic<JobGraph>(path`jobs/${named}/graph`).value;
  const [description, job] = [topic.value, topic.value?.job];
  if (!description || !job || !graph)
    return (
      <>
        <Title text={named} />
        <Waiting topic={topic} />
      </>
    );
  const isOver = hasEnded(job.state);
  const actions = isOver ? maySubmit() && <Resume job={job} /> : mayOperate() && <Actions job={job} />;
  return (
    <>
      <Title text={job.name} actions={!isFromParent(job) && actions}>
        <Badge state={job.state} />
        <span class="muted">
          for {age(job.since_ms)} · {job.id}
          {isFromParent(job) && " · managed by the parent coordinator"}
        </span>
      </Title>
      <FindingList findings={graph.findings} here={job.id} />
      {job.revision === 1 &&
        recallNotices(job.id).map((notice) => (
          <Note key={notice} severity="notice">
            <Sentence text={notice} />
          </Note>
        ))}
      <nav class="tabs" aria-label="Job views">
        {TABS.filter(([name]) => name !== "tiers" || (job.part && !isFromParent(job))).map(([name, label]) => (
          <a key={name} href={href("jobs", named, name)} aria-current={name === tab ? "page" : undefined}>
            {label}
          </a>
        ))}
      </nav>
      {tab === "" && <Load job={job} graph={graph} />}
      {tab === "tiers" && <Tiers description={description} job={job} graph={graph} />}
      {tab === "results" && <Results graph={graph} isOver={isOver} />}
      {tab === "checkpoints" && <Checkpoints description={description} job={job} graph={graph} />}
      {tab === "failures" && <Failures job={job.id} />}
      {tab === "text" && <Text description={description} job={job.id} />}
    </>
  );
}
