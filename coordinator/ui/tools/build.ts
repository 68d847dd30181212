// Builds all generated files that are committed: the web UI, the OpenAPI file and the Grafana dashboards.

import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { buildSync } from "esbuild";
import { BOARDS } from "./boards";
import { describeApi } from "./openapi";

/** Size limit of the whole compressed UI. */
const BYTES_MAX = 400_000;

const read = (path: string): string => readFileSync(path, "utf8");

const { openapi, types } = describeApi(/^version = "(.*)"/m.exec(read("../../Cargo.toml"))?.[1] ?? "");
writeFileSync("dist/openapi.json", openapi);
writeFileSync("src/api/types.ts", types);
writeFileSync("dist/index.html", read("src/index.html"));

const { metafile } = buildSync({
  entryPoints: { app: "src/app.tsx", editor: "src/editor.ts" },
  outdir: "dist",
  bundle: true,
  minify: true,
  inject: ["src/plain-intl.ts"],
  define: { "Intl.NumberFormat": "PlainNumbers", "Intl.DateTimeFormat": "PlainTimes" },
  format: "esm",
  target: ["chrome100", "firefox100", "safari15.4"],
  // The editor is loaded when it is opened.
  external: ["./editor.js"],
  legalComments: "none",
  metafile: true,
  logLevel: "warning",
});

const folders = Object.keys(metafile.inputs).flatMap((path) => /^node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? []);
const licenses = [...new Set(folders)].sort().map((folder) => {
  const file = readdirSync(folder)
    .sort()
    .find((name) => /^licen[cs]e/i.test(name));
  if (!file) throw new Error(`${folder} has no licence file`);
  return `${"-".repeat(72)}\n${folder.replace("node_modules/", "")}\n\n${read(`${folder}/${file}`).trim()}\n`;
});
writeFileSync("dist/licenses.txt", licenses.join("\n"));

for (const [name, board] of Object.entries(BOARDS)) {
  writeFileSync(`../../deploy/grafana/${name}.json`, `${JSON.stringify(board, null, 1)}\n`);
}

const sizes = ["index.html", "app.js", "app.css", "editor.js"].map((name) => gzipSync(read(`dist/${name}`)).length);
const bytes = sizes.reduce((sum, size) => sum + size);
console.log(`the web UI is ${bytes} bytes compressed, including ${sizes[3]} for the editor`);
if (bytes > BYTES_MAX) throw new Error(`the web UI exceeds the limit of ${BYTES_MAX} bytes`);
