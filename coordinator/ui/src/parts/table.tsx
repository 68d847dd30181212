// A table that can be searched and sorted. It shows one page of rows, so that a long list costs no more than a short one.

import type { ComponentChildren, JSX } from "preact";
import { useState } from "preact/hooks";

export interface Column<T> {
  name: string;
  /** The value used for sorting and searching. */
  value: (row: T) => string | number | null | undefined;
  /** Renders the cell; defaults to the value. */
  show?: (row: T) => ComponentChildren;
  /** number: aligned right. text: it wraps. */
  kind?: "number" | "text";
  /** A phone omits the column; the page of the row's object must show it. */
  isMinor?: boolean;
}

interface Props<T> {
  label: string;
  rows: T[];
  columns: Column<T>[];
  /** A stable key, so that focus follows a row when it moves. */
  id?: (row: T) => string | number;
  empty: ComponentChildren;
  isMarked?: (row: T) => boolean;
  pageRows?: number;
}

/** Created lazily, because the first use of Intl would delay the first paint. */
let collator: Intl.Collator | undefined;

export function compare(a: string | number | null | undefined, b: string | number | null | undefined): number {
  collator ??= new Intl.Collator("en", { numeric: true });
  return typeof a === "string" && typeof b === "string" ? collator.compare(a, b) : Number(a ?? -1) - Number(b ?? -1);
}

export function Table<T>({ label, rows, columns, id, empty, isMarked, pageRows = 25 }: Props<T>): JSX.Element {
  const [search, setSearch] = useState("");
  const [order, setOrder] = useState<{ name: string; sign: number } | null>(null);
  const [wantedPage, setPage] = useState(0);
  if (rows.length === 0) return <p class="empty">{empty}</p>;
  const needle = search.trim().toLowerCase();
  const has = (row: T): boolean =>
    columns.some(({ value }) =>
      String(value(row) ?? "")
        .toLowerCase()
        .includes(needle),
    );
  const found = needle ? rows.filter(has) : [...rows];
  const by = columns.find(({ name }) => name === order?.name);
  if (order && by) found.sort((a, b) => order.sign * compare(by.value(a), by.value(b)));
  const pages = Math.max(Math.ceil(found.length / pageRows), 1);
  const page = Math.min(wantedPage, pages - 1);
  const shown = found.slice(page * pageRows, (page + 1) * pageRows);
  const sort = ({ name, kind }: Column<T>): void => {
    setOrder({ name, sign: order?.name === name ? -order.sign : kind === "number" ? -1 : 1 });
    setPage(0);
  };
  return (
    <>
      <section class="scroll" aria-label={label} tabIndex={0}>
        <table>
          <thead>
            <tr>
              {columns.map((column) => (
                <th
                  key={column.name}
                  scope="col"
                  class={column.kind}
                  data-minor={column.isMinor}
                  aria-sort={column !== by ? undefined : order?.sign === 1 ? "ascending" : "descending"}
                >
                  <button type="button" onClick={() => sort(column)}>
                    {column.name}
                  </button>
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {shown.map((row, index) => (
              <tr key={id?.(row) ?? index} class={isMarked?.(row) ? "marked" : undefined}>
                {columns.map(({ name, value, show = value, kind, isMinor }) => (
                  <td key={name} class={kind} data-label={name} data-minor={isMinor}>
                    <div>{show(row)}</div>
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </section>
      {(rows.length > Math.min(pageRows, 10) || search) && (
        <div class="pager">
          <input
            type="search"
            aria-label={`Search in ${label}`}
            placeholder="Search"
            value={search}
            onInput={(event) => setSearch(event.currentTarget.value)}
          />
          <span class="muted">
            {found.length ? `${page * pageRows + 1}–${page * pageRows + shown.length}` : 0} of {found.length}
          </span>
          <button type="button" aria-disabled={page === 0} onClick={() => setPage(Math.max(page - 1, 0))}>
            Previous
          </button>
          <button
            type="button"
            aria-disabled={page === pages - 1}
            onClick={() => setPage(Math.min(page + 1, pages - 1))}
          >
            Next
          </button>
        </div>
      )}
    </>
  );
}

/** A column of numbers. */
export function numbers<T>(
  name: string,
  value: (row: T) => number | null | undefined,
  show: (value: number | null | undefined) => string,
): Column<T> {
  return { name, value, show: (row) => show(value(row)), kind: "number" };
}
