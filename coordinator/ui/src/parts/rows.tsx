// Live rows of a table, as a chart and as a list.

import type { JSX } from "preact";
import { useRef, useState } from "preact/hooks";
import type { RecentRows, ResultColumn, TableResult } from "../api/types";
import { count, type Known, NOTHING } from "../format";
import { Chart, LINES_MAX, type Line } from "./chart";
import { type Column, Table } from "./table";

/** The maximum number of rows kept in the browser; the coordinator keeps fewer. */
const ROWS_MAX = 3000;

/** The same for a table of images, and the number of images that are shown. */
const IMAGE_ROWS_MAX = 200;
const FRAMES_MAX = 12;

export interface Row {
  number: number;
  values: Map<string, unknown>;
}

const isNumber = ({ sql_type }: ResultColumn): boolean =>
  /^(TINYINT|SMALLINT|INT|BIGINT|FLOAT|DOUBLE|DECIMAL)/.test(sql_type);
const isTime = ({ sql_type }: ResultColumn): boolean => /^(TIMESTAMP|DATE)/.test(sql_type);

/** Keeps a number that exceeds double precision as a string, if the browser exposes its source text. */
export function parseRow(row: string): Map<string, unknown> {
  const exact = (_: string, value: unknown, context?: { source?: string }): unknown =>
    typeof value === "number" && (context?.source?.length ?? 0) > 15 ? context?.source : value;
  try {
    return new Map(Object.entries(JSON.parse(row, exact)));
  } catch {
    return new Map();
  }
}

function text(value: unknown): string {
  return value === null || value === undefined
    ? "NULL"
    : typeof value === "object"
      ? JSON.stringify(value)
      : String(value);
}

export function columnOf(of: ResultColumn): Column<Row> {
  return {
    name: of.name,
    kind: isNumber(of) ? "number" : undefined,
    value: ({ values }) => (isNumber(of) ? Number(values.get(of.name)) : text(values.get(of.name))),
    show: ({ values }) => (
      <span class={values.get(of.name) == null ? "cell muted" : "cell"}>
        {isJpeg(values.get(of.name)) ? "(image)" : text(values.get(of.name))}
      </span>
    ),
  };
}

/** Appends the new rows of the same series. */
function gathered(kept: Row[], { rows, first }: RecentRows): Row[] {
  const from = Math.max((kept.at(-1)?.number ?? -1) + 1 - first, 0);
  const added = rows.slice(from).map((row, index) => ({ number: first + from + index, values: parseRow(row) }));
  const most = added.some(({ values }) => [...values.values()].some(isJpeg)) ? IMAGE_ROWS_MAX : ROWS_MAX;
  return added.length > 0 ? [...kept, ...added].slice(-most) : kept;
}

/** One line for each of the first few keys. Retractions are skipped. */
function lines(rows: Row[], value: string, time?: string, key?: string): Line[] {
  const points = new Map<string, Map<number, number>>();
  for (const { number, values } of rows) {
    const name = key === undefined ? value : `${key} = ${text(values.get(key))}`;
    const x =
      time === undefined
        ? number + 1
        : Date.parse(
            text(values.get(time))
              .replace(" ", "T")
              .replace(/(T[^Z]*)$/, "$1Z"),
          );
    const y = Number(values.get(value) ?? Number.NaN);
    if (!Number.isFinite(x + y) || text(values.get("_op")).startsWith("-")) continue;
    if (!points.has(name) && points.size < LINES_MAX) points.set(name, new Map());
    points.get(name)?.set(x, y);
  }
  return [...points]
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .map(([name, line]) => {
      const sorted = [...line].sort(([a], [b]) => a - b);
      return { name, x: sorted.map(([x]) => x), y: sorted.map(([, y]) => y) };
    });
}

/** A JPEG in Base64, as workers sample an image. The pattern admits nothing that could change the URL's meaning. */
const isJpeg = (value: unknown): value is string => typeof value === "string" && /^\/9j\/[\w+/]+=*$/.test(value);

/** The newest image of each camera, with the boxes that the worker has drawn. A camera is a row's string values. */
function Frames({ rows, columns }: { rows: Row[]; columns: ResultColumn[] }): JSX.Element | null {
  const strings = columns.filter(({ sql_type }) => sql_type === "STRING");
  const time = columns.find(isTime)?.name;
  const newest = new Map<string, { image: string; at: string }>();
  for (const { values } of rows) {
    const image = columns.map(({ name, sql_type }) => sql_type === "BYTES" && values.get(name)).findLast(isJpeg);
    const camera = strings.map(({ name }) => text(values.get(name))).join(" ");
    newest.delete(camera);
    if (image) newest.set(camera, { image, at: time === undefined ? "" : text(values.get(time)) });
  }
  if (newest.size === 0) return null;
  return (
    <div class="frames">
      {[...newest]
        .slice(-FRAMES_MAX)
        .sort(([a], [b]) => (a < b ? -1 : 1))
        .map(([camera, { image, at }]) => (
          <figure key={camera}>
            <img src={`data:image/jpeg;base64,${image}`} alt={`Newest frame ${camera}`} />
            <figcaption class="muted">{`${camera} ${at}`}</figcaption>
          </figure>
        ))}
    </div>
  );
}

function RowChart({ rows, columns }: { rows: Row[]; columns: ResultColumn[] }): JSX.Element | null {
  const [chosen, choose] = useState<{ value?: string; key?: string }>({});
  const [values, keys] = [columns.filter(isNumber), columns.filter((column) => !isTime(column))];
  const value = chosen.value ?? values.at(-1)?.name;
  if (value === undefined || rows.length === 0) return null;
  const isFew = ({ name }: ResultColumn): boolean => {
    const different = new Set(rows.map((row) => text(row.values.get(name)))).size;
    return name !== value && different <= LINES_MAX && different < rows.length;
  };
  const key =
    chosen.key ??
    (keys.find((column) => column.sql_type === "STRING" && isFew(column)) ?? keys.slice(0, 1).find(isFew))?.name ??
    "";
  const time = columns.find(isTime)?.name;
  const show = (number: Known): string =>
    number == null ? NOTHING : Math.abs(number) >= 1e6 ? count(number) : String(Number(number.toPrecision(6)));
  const options = (among: ResultColumn[]): JSX.Element[] =>
    among.map(({ name }) => (
      <option key={name} value={name}>
        {name}
      </option>
    ));
  return (
    <>
      <div class="fields">
        <label>
          Chart of{" "}
          <select value={value} onChange={(event) => choose({ ...chosen, value: event.currentTarget.value })}>
            {options(values)}
          </select>
        </label>
        <label>
          Group by{" "}
          <select value={key} onChange={(event) => choose({ ...chosen, key: event.currentTarget.value })}>
            <option value="">(one line)</option>
            {options(keys)}
          </select>
        </label>
      </div>
      <Chart
        title={`${value} by ${time ?? "row"}`}
        lines={lines(rows, value, time, key || undefined)}
        show={show}
        isTime={time !== undefined}
        height={220}
      />
    </>
  );
}

interface Props {
  result: TableResult;
  recent: RecentRows;
  /** The job has ended. */
  isOver: boolean;
  /** For the first rows of a preview. */
  oldestFirst?: boolean;
}

export function Rows({ result: { columns, table }, recent, isOver, oldestFirst }: Props): JSX.Element {
  const known = useRef({ series: "", rows: [] as Row[] });
  const [paused, setPaused] = useState<Row[] | null>(null);
  const earlier = known.current.series === recent.series ? known.current.rows : [];
  known.current = { series: recent.series, rows: gathered(earlier, recent) };

  const rows = paused ?? known.current.rows;
  const skipped = Math.max(recent.total - rows.length, recent.skipped);
  const shown = [...(recent.changelog ? [{ name: "_op", sql_type: "", withheld: false }] : []), ...columns].map(
    columnOf,
  );
  const empty = isOver
    ? "No rows of this table were retained."
    : skipped > 0
      ? "No new rows since this view was opened."
      : "No rows yet. A window emits its rows when the watermark passes its end.";
  return (
    <>
      <Frames rows={rows} columns={columns} />
      <RowChart rows={rows} columns={columns} />
      <div class="fields">
        {!isOver && (
          <button type="button" onClick={() => setPaused(paused ? null : rows)}>
            {paused ? "Continue" : "Pause"}
          </button>
        )}
        <span class="muted">
          {oldestFirst ? "First rows" : "Newest rows first"}, shown before they are committed.
          {skipped > 0 && ` This is a sample: ${count(skipped)} more rows are not shown.`}
        </span>
      </div>
      <Table
        label={`Rows of ${table}`}
        rows={oldestFirst ? rows : [...rows].reverse()}
        columns={shown}
        id={(row) => row.number}
        empty={empty}
        pageRows={15}
      />
    </>
  );
}
