// The tab with a job across all its tiers. A coordinator stores only its own part, so the SQL is planned again.

import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { mayOperate, post, refusalOf } from "../../api/client";
import type { Topic } from "../../api/stream";
import type { ExplainResponse, Job, JobDescription, JobGraph } from "../../api/types";
import { PlanGraph } from "../../graph/plan-graph";
import { Card, Note, Waiting } from "../../parts/bits";
import { SiteTable } from "../sites";
import { variablesOf } from "../sql/variables";

function Planned({ description, job, graph }: Props): JSX.Element {
  const [plan, setPlan] = useState<Topic<ExplainResponse>>({});
  useEffect(() => {
    const { name, parallelism } = job;
    const request = { sql: description.sql, name, parallelism, vars: variablesOf(description), format: "dot" };
    post<ExplainResponse>("explain", request).then(
      (value) => setPlan({ value }),
      (error) => setPlan({ error: refusalOf(error) }),
    );
  }, [job.revision]);
  return plan.value ? <PlanGraph dot={plan.value.text} graph={graph} /> : <Waiting topic={plan} />;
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
          <Planned {...props} />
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
