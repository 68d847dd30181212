// A list of findings: each problem, its fix, and the commands to apply it.

import type { JSX } from "preact";
import type { Finding } from "../api/types";
import { href } from "../route";
import { Note, Sentence } from "./bits";

/** Coordinators have no page of their own; they are listed below the workers. */
const pageOf = ({ about, id }: Finding): string => (about === "coordinator" ? href("workers") : href(`${about}s`, id));

function Remedy({ finding: { mend, commands } }: { finding: Finding }): JSX.Element {
  return (
    <>
      {mend && (
        <p>
          <Sentence text={mend} />
        </p>
      )}
      {commands.length > 0 && (
        <p class="commands">
          {commands.map((command) => (
            <code key={command}>{command}</code>
          ))}
        </p>
      )}
    </>
  );
}

interface Props {
  findings: Finding[];
  /** The id of the object in view. Findings about other objects link to them. */
  here?: string;
  /** Omits the fixes, and shortens long descriptions. */
  isBrief?: boolean;
}

export function FindingList({ findings, here, isBrief }: Props): JSX.Element {
  return (
    <ul class={isBrief ? "findings brief" : "findings"}>
      {findings.map((finding, index) => (
        <li key={`${index} ${finding.about} ${finding.id} ${finding.kind}`}>
          <Note severity={finding.severity}>
            <p class="lead">
              <span class="unseen">{finding.severity}: </span>
              {finding.id !== here && finding.id && (
                <>
                  <a href={pageOf(finding)}>{finding.name}</a>{" "}
                </>
              )}
              <Sentence text={finding.text} />
            </p>
            {!isBrief && <Remedy finding={finding} />}
          </Note>
        </li>
      ))}
    </ul>
  );
}
