// The losses that a dry run has listed. Consent is sent as their codes, so it covers nothing that was not shown.

import type { JSX } from "preact";
import type { ListedLoss } from "../api/types";
import { Note, Sentence } from "./bits";

export const codesOf = (losses: ListedLoss[]): string[] => losses.map((loss) => loss.code);

/** Part of a form, which cannot be submitted until the box is ticked. */
export function Losses({ losses }: { losses: ListedLoss[] }): JSX.Element | null {
  if (losses.length === 0) return null;
  return (
    <div key={codesOf(losses).join()}>
      {losses.map((loss) => (
        <Note key={loss.code} severity="warning">
          <Sentence text={loss.text} />
        </Note>
      ))}
      <label class="check">
        <input type="checkbox" required /> Accept {losses.length === 1 ? "this consequence" : "these consequences"}
      </label>
    </div>
  );
}
