// Builds all generated files that are committed: the web UI, the OpenAPI file and the Grafana dashboards.

import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { buildSync } from "esbuild";
import { BOARDS } from "./boards";
import { describeApi } from "./openapi";

/** Size limit of the whole compressed UI. */
const BYTES_MAX = 400_000;

const read = (path: string): string => readFileSync(path, "utf8");

/** Keeps the modification time of an unchanged file. Otherwise cargo would compile the coordinator again. */
function writeIfChanged(path: string, contents: string): void {
  if (!existsSync(path) || read(path) !== contents) writeFileSync(path, contents);
}

const { openapi, types } = describeApi(/^version = "(.*)"/m.exec(read("../../Cargo.toml"))?.[1] ?? "");
writeIfChanged("dist/openapi.json", openapi);
writeIfChanged("src/api/types.ts", types);
writeIfChanged("dist/index.html", read("src/index.html"));

const { metafile, outputFiles } = buildSync({
  entryPoints: { app: "src/app.tsx", editor: "src/editor.ts" },
  outdir: "dist",
  bundle: true,
  minify: true,
  inject: ["src/plain-intl.ts"],
  define: { "Intl.NumberFormat": "PlainNumbers", "Intl.DateTimeFormat": "PlainTimes" },
  format: "esm",
  // Browsers with the ES2024 library, which tsconfig.json allows.
  target: ["chrome119", "firefox128", "safari17.4"],
  // The editor is loaded when it is opened.
  external: ["./editor.js"],
  legalComments: "none",
  metafile: true,
  logLevel: "warning",
  write: false,
});
for (const file of outputFiles) writeIfChanged(file.path, file.text);

const folders = Object.keys(metafile.inputs).flatMap((path) => /^node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? []);
const licenses = [...new Set(folders)].sort().map((folder) => {
  const file = readdirSync(folder)
    .sort()
    .find((name) => /^licen[cs]e/i.test(name));
  if (!file) throw new Error(`${folder} has no licence file`);
  return `${"-".repeat(72)}\n${folder.replace("node_modules/", "")}\n\n${read(`${folder}/${file}`).trim()}\n`;
});
writeIfChanged("dist/licenses.txt", licenses.join("\n"));

for (const [name, board] of Object.entries(BOARDS)) {
  writeIfChanged(`../../deploy/grafana/${name}.json`, `${JSON.stringify(board, null, 1)}\n`);
}

const sizes = ["index.html", "app.js", "app.css", "editor.js"].map((name) => gzipSync(read(`dist/${name}`)).length);
const bytes = sizes.reduce((sum, size) => sum + size);
console.log(`the web UI is ${bytes} bytes compressed, including ${sizes[3]} for the editor`);
if (bytes > BYTES_MAX) throw new Error(`the web UI exceeds the limit of ${BYTES_MAX} bytes`);
