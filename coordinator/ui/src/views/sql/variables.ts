// The values of a job's `${name}` variables. The API omits credentials, so the tab also remembers what it submitted.

import type { JobDescription } from "../../api/types";
import { store, stored } from "../../storage";

export function rememberVariables(job: string, revision: number, vars: Record<string, string>): void {
  store("sessionStorage", `variables ${job} ${revision}`, JSON.stringify(vars));
}

export function variablesOf({ job, vars }: JobDescription): Record<string, string> {
  return { ...vars, ...JSON.parse(stored("sessionStorage", `variables ${job?.id} ${job?.revision}`) ?? "{}") };
}

/** The editor's Variables field for a job: a line for each variable, with its value if that is known. */
export function variableLines(description: JobDescription): string {
  const code = description.sql.replace(/('[^']*')|--.*|\/\*[\s\S]*?\*\//g, "$1");
  const known = new Map(Object.entries(variablesOf(description)));
  const used = [...code.matchAll(/\$\{(?!secret:|site:)([^}\n]+)\}/g)].map(([, name = ""]) => name.trim());
  const line = (name: string): string => (known.has(name) ? `${name}=${known.get(name)}` : name);
  return [...new Set([...known.keys(), ...used])].map(line).join("\n");
}
