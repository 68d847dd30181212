// The SQL editor. It is a separate bundle, loaded when the editor is opened.

import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { SQLDialect, StandardSQL } from "@codemirror/lang-sql";
import { bracketMatching, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { setDiagnostics } from "@codemirror/lint";
import { EditorState } from "@codemirror/state";
import { drawSelection, EditorView, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import type { Refusal } from "./api/client";

export { diffLines } from "diff";

export interface Editor {
  /** Underlines an error's position; null clears the underline. */
  mark(error: Refusal | null): void;
  /** Moves the cursor to an error's position. */
  goTo(error: Refusal): void;
  destroy(): void;
}

const KEYWORDS =
  "select from where group by having order limit as and or not null is in like between case when then else end distinct join " +
  "left right full inner outer cross on using union all create table view with insert into values set primary key enforced " +
  "watermark for interval metadata virtual over partition descriptor tumble hop cumulate session lateral unnest cast true false " +
  "match_recognize measures pattern define model function temporary begin statement execute system_time of second minute hour day";

const dialect = SQLDialect.define({
  ...StandardSQL.spec,
  keywords: KEYWORDS,
  types:
    "string varchar char boolean tinyint smallint int integer bigint float double decimal date time timestamp timestamp_ltz bytes array map row",
  identifierQuotes: "`",
});

const colours = HighlightStyle.define([
  { tag: tags.keyword, color: "var(--accent)", fontWeight: "600" },
  { tag: tags.typeName, color: "var(--notice)" },
  { tag: tags.string, color: "var(--ok)" },
  { tag: [tags.number, tags.bool, tags.null], color: "var(--warning)" },
  { tag: tags.comment, color: "var(--muted)", fontStyle: "italic" },
]);

/** Converts an error's position to a range. The planner counts characters, the editor UTF-16 code units. */
function range(view: EditorView, { line, column, width }: NonNullable<Refusal["place"]>): { from: number; to: number } {
  const { from, text } = view.state.doc.line(Math.min(Math.max(line, 1), view.state.doc.lines));
  const offset = (characters: number): number => from + [...text].slice(0, characters).join("").length;
  return { from: offset(column - 1), to: offset(column - 1 + width) };
}

/** Shows SQL read-only. Returns a function that removes it. */
export function createListing(parent: HTMLElement, text: string): () => void {
  const extensions = [
    lineNumbers(),
    dialect.language,
    syntaxHighlighting(colours),
    EditorView.lineWrapping,
    EditorState.readOnly.of(true),
    EditorView.contentAttributes.of({ "aria-label": "SQL of the job", tabindex: "0" }),
  ];
  const view = new EditorView({ parent, doc: text, extensions });
  return () => view.destroy();
}

export function createEditor(
  parent: HTMLElement,
  text: string,
  changed: (text: string) => void,
  preview: () => void,
): Editor {
  const run = (): boolean => {
    preview();
    return true;
  };
  const view = new EditorView({
    parent,
    doc: text,
    extensions: [
      lineNumbers(),
      history(),
      drawSelection(),
      bracketMatching(),
      dialect.language,
      syntaxHighlighting(colours),
      EditorView.lineWrapping,
      // Tab is not bound, so that it leaves the editor.
      keymap.of([{ key: "Mod-Enter", run }, ...defaultKeymap, ...historyKeymap]),
      EditorView.contentAttributes.of({ "aria-label": "SQL", tabindex: "0" }),
      EditorView.updateListener.of((update) => update.docChanged && changed(update.state.doc.toString())),
    ],
  });
  return {
    mark(error) {
      const marks = error?.place
        ? [{ ...range(view, error.place), severity: "error" as const, message: error.message.split("\n")[0] ?? "" }]
        : [];
      view.dispatch(setDiagnostics(view.state, marks));
    },
    goTo({ place }) {
      if (place) view.dispatch({ selection: { anchor: range(view, place).from }, scrollIntoView: true });
      view.focus();
    },
    destroy: () => view.destroy(),
  };
}
