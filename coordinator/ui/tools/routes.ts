// The routes under /api/v1, for the OpenAPI file. A test of the coordinator compares them with those that it serves.

type Role = "none" | "viewer" | "operator" | "operator for all jobs";

export interface Route {
  method: "get" | "post";
  path: string;
  role: Role;
  summary: string;
  answer?: string;
  body?: string;
}

function get(path: string, answer: string | undefined, summary: string, role: Role = "viewer"): Route {
  return { method: "get", path, role, summary, answer };
}

function post(path: string, body: string | undefined, answer: string, summary: string, role: Role = "operator"): Route {
  return { method: "post", path, role, summary, answer, body };
}

const ALL = "operator for all jobs";

export const ROUTES: Route[] = [
  get("/overview", "Overview", "Cluster totals, findings, and a summary of each job"),
  get("/charts", "Charts", "Cluster metrics for the last hour"),
  get("/jobs", "ListJobsResponse", "All jobs"),
  post("/jobs", "SubmitRequest", "SubmitResponse", "Submit a job, or change a job's SQL with `replace`"),
  post("/explain", "ExplainRequest", "ExplainResponse", "Plan SQL without running it"),
  post("/previews", "SubmitRequest", "SubmitResponse", "Preview a query's first rows without writing anything"),
  get("/jobs/{job}", "JobDescription", "One job with its SQL and plan"),
  get("/jobs/{job}/graph", "JobGraph", "Findings, tasks, operators and edges with their load"),
  get("/jobs/{job}/charts", "Charts", "Job metrics for the last hour"),
  get("/jobs/{job}/operators/{operator}/subtasks", "Subtasks", "The load of each subtask of an operator"),
  get("/jobs/{job}/operators/{operator}/rows", "TableRows", "The newest rows of a table", "operator"),
  get("/jobs/{job}/results/{table}", "JobResults", "A table's recent rows, or its updating result", "operator"),
  get("/jobs/{job}/checkpoints", "ListCheckpointsResponse", "The newest and the retained checkpoints"),
  post("/jobs/{job}/checkpoints", undefined, "TriggerCheckpointResponse", "Take a checkpoint now"),
  get("/jobs/{job}/traces", "Traces", "The steps of the newest checkpoints and changes"),
  get("/jobs/{job}/failures", "Failures", "Failures with their causes"),
  get("/jobs/{job}/events", "JobEvents", "A job's events"),
  get("/jobs/{job}/logs", "LogLines", "The newest log lines of a job's workers"),
  post("/jobs/{job}/rescale", "RescaleJobRequest", "RescaleJobResponse", "Change a job's parallelism"),
  post("/jobs/{job}/savepoints", "CreateSavepointRequest", "Savepoint", "Trigger a savepoint"),
  post("/jobs/{job}/stop", "StopJobRequest", "StopJobResponse", "Stop a job after a final checkpoint"),
  post("/jobs/{job}/cancel", "CancelJobRequest", "CancelJobResponse", "Cancel a job immediately"),
  get("/savepoints", "ListSavepointsResponse", "All savepoints, or with `?job=` those of one job"),
  get("/workers", "ListWorkersResponse", "All workers"),
  get("/workers/{worker}", "WorkerDescription", "One worker with its tasks"),
  post("/workers/{worker}/cordon", "CordonWorkerRequest", "Worker", "Cordon or uncordon a worker", ALL),
  post("/workers/{worker}/drain", undefined, "DrainWorkerResponse", "Move a worker's tasks to others", ALL),
  get("/coordinators", "ListCoordinatorsResponse", "The coordinators as this one sees them; needs no leader"),
  get("/fleet", "Fleet", "A summary of each site, including nested sites"),
  get("/sites", "ListSitesResponse", "The sites of this coordinator with their jobs"),
  get("/sites/{site}", "Site", "One site; a slash in its name is written %2F"),
  get("/sites/{site}/charts", "Charts", "Site metrics for the last hour"),
  get("/sites/{site}/logs", "SiteLogLines", "The newest warnings and errors of a site; `*` is a wildcard"),
  get("/models", "ListModelsResponse", "All models, each with its newest version"),
  get("/models/{model}", "ModelDescription", "One model with its versions and uses"),
  get("/models/{model}/history", "HistoryResponse", "The newest changes of a model"),
  post("/models/{model}/changes", "ChangeModelRequest", "ModelChange", "Promote, roll out or roll back", ALL),
  get("/whoami", "Caller", "The caller and its role"),
  get("/stream", undefined, "Stream the responses of several GET routes and their changes"),
  get("/openapi.json", undefined, "This file", "none"),
];
