// The steps of a checkpoint or a change, as bars on a shared time axis.

import type { JSX } from "preact";
import type { Span, Trace } from "../api/types";
import { duration } from "../format";
import { Note, Sentence } from "./bits";

export function Waterfall({ trace }: { trace: Trace }): JSX.Element {
  const total = Math.max(1, ...trace.spans.map((span) => span.end_ms - trace.start_ms));
  const lanes = Map.groupBy(trace.spans, (span) => span.operator || span.name);
  // Task spans are children of the first step.
  const [first, ...rest] = [...lanes.values()];
  const ordered = [
    first ?? [],
    ...rest.filter(([span]) => span?.operator),
    ...rest.filter(([span]) => !span?.operator),
  ];
  const bar = ({ name, start_ms, end_ms }: Span, index: number): JSX.Element => {
    const [left, width] = [start_ms - trace.start_ms, end_ms - start_ms].map((ms) => `${(ms / total) * 100}%`);
    return <i key={name} style={{ left, width, background: `var(--series-${index})` }} />;
  };
  return (
    <>
      {trace.error && (
        <Note severity="critical">
          <Sentence text={trace.error} />
        </Note>
      )}
      <ol class="waterfall">
        {ordered.map(
          ([span, ...others]) =>
            span && (
              <li key={span.operator || span.name} class={span.operator ? "inner" : undefined}>
                <span>{span.operator ? `${span.operator_name}, subtask ${span.subtask}` : span.name}</span>
                <span class="bars" aria-hidden="true">
                  {[span, ...others].map(bar)}
                </span>
                <span class="muted">
                  {[span, ...others]
                    .map(
                      ({ name, start_ms, end_ms }) =>
                        `${span.operator ? `${name} ` : ""}${duration(end_ms - start_ms)}`,
                    )
                    .join(" · ")}
                </span>
              </li>
            ),
        )}
      </ol>
    </>
  );
}
