// The tab with a job across all its tiers. A coordinator stores only its own part, so the SQL is planned again.

import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { mayOperate, post, refusalOf } from "../../api/client";
import type { Topic } from "../../api/stream";
import type { ExplainResponse, Job, JobDescription, JobGraph } from "../../api/types";
import { PlanGraph } from "../../graph/plan-graph";
import { Card, Note, Waiting } from "../../parts/bits";
import { SiteTable } from "../sites";
import { parseVariables } from "../sql/draft";
import { variableLines } from "../sql/variables";

function Planned({ description, job, graph }: Props): JSX.Element {
  const [plan, setPlan] = useState<Topic<ExplainResponse>>({});
  const [variables, setVariables] = useState(() => variableLines(description));
  const explain = async (): Promise<void> => {
    const { name, parallelism } = job;
    try {
      const request = { sql: description.sql, name, parallelism, vars: parseVariables(variables), format: "dot" };
      setPlan({ value: await post<ExplainResponse>("explain", request) });
    } catch (error) {
      setPlan({ error: refusalOf(error) });
    }
  };
  useEffect(() => void explain(), []);
  if (plan.value) return <PlanGraph dot={plan.value.text} graph={graph} />;
  return (
    <>
      <Waiting topic={plan} />
      {plan.error && variableLines(description) && (
        <div class="fields">
          <label>
            Variables <textarea value={variables} onInput={(event) => setVariables(event.currentTarget.value)} />
          </label>
          <button type="button" onClick={explain}>
            Draw
          </button>
        </div>
      )}
    </>
  );
}

interface Props {
  description: JobDescription;
  job: Job;
  graph: JobGraph;
}

export function Tiers(props: Props): JSX.Element {
  return (
    <>
      <Card title="Operators by tier" actions={<span class="muted">Dashed lines are links between tiers</span>}>
        {mayOperate() ? (
          <Planned key={props.job.revision} {...props} />
        ) : (
          <Note severity="notice">Planning the parts at sites requires the operator role.</Note>
        )}
      </Card>
      <Card title="Links">
        <SiteTable sites={props.graph.sites} pageRows={10} />
      </Card>
    </>
  );
}
