// Read-only SQL with syntax highlighting and line numbers.

import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type EditorModule, loadEditor } from "../../editor-module";
import { Code } from "../../parts/bits";

export function SqlListing({ sql }: { sql: string }): JSX.Element {
  const box = useRef<HTMLDivElement>(null);
  const [module, setModule] = useState<EditorModule>();
  // If the bundle cannot be loaded, the plain text stays.
  useEffect(() => void loadEditor().then(setModule, () => {}), []);
  useEffect(() => (module && box.current ? module.createListing(box.current, sql) : undefined), [module, sql]);
  return module ? <div class="editor listing" ref={box} /> : <Code label="SQL">{sql}</Code>;
}
