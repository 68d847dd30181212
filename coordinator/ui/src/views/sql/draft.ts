// The unsubmitted contents of the editor and its fields.

import { ApiError } from "../../api/client";
import type { SubmitRequest } from "../../api/types";

export interface Draft {
  sql: string;
  name: string;
  parallelism: string;
  /** `key=value` on each line. */
  vars: string;
  /** The revision of the job that the draft has started from. */
  revision?: number;
}

export const EXAMPLE = `-- Generated readings, so that this example runs without any setup.
CREATE TABLE readings (
  room INT,
  temperature DOUBLE,
  ts AS PROCTIME()
) WITH (
  'connector' = 'datagen', 'rows-per-second' = '40',
  'fields.room.min' = '1', 'fields.room.max' = '3',
  'fields.temperature.min' = '18', 'fields.temperature.max' = '26'
);

SELECT room, window_end, COUNT(*) AS readings, ROUND(AVG(temperature), 1) AS mean
FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' SECOND))
GROUP BY room, window_start, window_end;
`;

export type SqlRequest = Pick<SubmitRequest, "sql" | "name" | "parallelism" | "vars">;

function invalid(message: string): never {
  throw new ApiError({ code: "invalid", message });
}

export function parseVariables(lines: string): Record<string, string> {
  const pair = (line: string): string[] =>
    /^\s*([^=\s]+)\s*=(.*)$/.exec(line)?.slice(1) ?? invalid(`The variable \`${line}\` has no value; write key=value.`);
  return Object.fromEntries(
    lines
      .split("\n")
      .filter((line) => line.trim())
      .map(pair),
  );
}

export function requestOf({ sql, name, parallelism, vars }: Draft): SqlRequest {
  const subtasks = parallelism === "" ? null : Number(parallelism);
  if (subtasks !== null && !(Number.isInteger(subtasks) && subtasks >= 1 && subtasks <= 1024)) {
    invalid(`Parallelism must be an integer from 1 to 1024, not ${parallelism}.`);
  }
  return { sql, name: name.trim(), parallelism: subtasks, vars: parseVariables(vars) };
}
