// An updating result as a table of its current rows, with a warning unless these are the whole result.

import type { JSX } from "preact";
import { useMemo } from "preact/hooks";
import type { CurrentTable, TableResult } from "../api/types";
import { Note } from "./bits";
import { columnOf, parseRow, type Row } from "./rows";
import { compare, Table } from "./table";

interface Props {
  result: TableResult;
  current: CurrentTable;
  /** The coordinator has stopped responding since it sent these rows. */
  isOutdated: boolean;
  isOver: boolean;
}

export function CurrentRows({ result, current, isOutdated, isOver }: Props): JSX.Element {
  const columns = result.columns.map(columnOf);
  const byAllColumns = (left: Row, right: Row): number =>
    columns.reduce((order, { value }) => order || compare(value(left), value(right)), 0);
  const rows = useMemo(
    () => current.rows.map((row, number) => ({ number, values: parseRow(row) })).sort(byAllColumns),
    [current.rows],
  );

  const isComplete = current.complete && !isOutdated;
  const rowCount = rows.length === 1 ? "1 row" : `${rows.length} rows`;
  return (
    <>
      {isComplete ? (
        <p class="muted">
          {isOver
            ? `The last result has ${rowCount}.`
            : `The whole result has ${rowCount}, shown before they are committed.`}
        </p>
      ) : (
        <Note severity={rows.length > 0 ? "warning" : "notice"}>
          {isOutdated ? "The coordinator is not responding, so these rows may be outdated." : current.notice}
        </Note>
      )}
      {rows.length > 0 && (
        <div class="current-rows">
          <Table label={`Rows of ${result.table}`} rows={rows} columns={columns} empty="" />
        </div>
      )}
    </>
  );
}
