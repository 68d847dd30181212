// The time range that all metric charts show.

import type { JSX } from "preact";
import { Signal, useSignal } from "../signal";

const MINUTES = [5, 15, 60];

export const rangeMinutes = new Signal(60);

export function TimeRange(): JSX.Element {
  const chosen = useSignal(rangeMinutes);
  return (
    <label>
      Time range{" "}
      <select value={chosen} onChange={(event) => rangeMinutes.set(Number(event.currentTarget.value))}>
        {MINUTES.map((minutes) => (
          <option key={minutes} value={minutes}>
            Last {minutes} minutes
          </option>
        ))}
      </select>
    </label>
  );
}
