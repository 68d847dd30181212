// The algorithms that 'algorithm' = 'auto' compared for a model's newest version.

import type { JSX } from "preact";
import type { ComparedAlgorithm, ModelDescription } from "../../api/types";
import { NOTHING } from "../../format";
import { Card } from "../../parts/bits";
import { type Column, numbers, Table } from "../../parts/table";

const COLUMNS: Column<ComparedAlgorithm>[] = [
  { name: "Algorithm", kind: "text", value: (it) => it.name },
  numbers(
    "Loss",
    (it) => it.loss,
    (loss) => loss?.toFixed(5) ?? NOTHING,
  ),
  { name: "Chosen", value: (it) => (it.chosen ? "yes" : NOTHING) },
];

export function Algorithms({ model }: { model: ModelDescription }): JSX.Element | null {
  const version = model.versions.filter(({ compared }) => compared.length).at(-1);
  if (!version) return null;
  const note = <span class="muted">For v{version.number}, on the newest fifth of its rows</span>;
  const chosen = version.compared.find((algorithm) => algorithm.chosen);
  const hasBetterRival = chosen && version.compared.some(({ loss }) => loss < chosen.loss);
  return (
    <Card title="Algorithms" actions={note}>
      <Table label="Algorithms" rows={version.compared} columns={COLUMNS} empty="" />
      {hasBetterRival && (
        <p class="muted">
          The lowest loss was not chosen. A rival replaces the previous winner only if it is better by two standard
          errors, and can be fitted to all rows.
        </p>
      )}
    </Card>
  );
}
