// A list of findings: each problem, its fix, and the commands to apply it.

import type { JSX } from "preact";
import type { Finding } from "../api/types";
import { href } from "../route";
import { Note, Sentence } from "./bits";

/** `here`: the id of the object in view. Findings about other objects link to them. */
export function FindingList({ findings, here }: { findings: Finding[]; here?: string }): JSX.Element {
  return (
    <ul class="findings">
      {findings.map(({ kind, severity, about, id, name, text, mend, commands }, index) => (
        <li key={`${index} ${about} ${id} ${kind}`}>
          <Note severity={severity}>
            <p class="lead">
              <span class="unseen">{severity}: </span>
              {id !== here && id && (
                <>
                  <a href={href(`${about}s`, id)}>{name}</a>{" "}
                </>
              )}
              <Sentence text={text} />
            </p>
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
          </Note>
        </li>
      ))}
    </ul>
  );
}
