// The champion and the candidate of a rollout side by side, with each guard's rate during that rollout.

import type { JSX } from "preact";
import type { ModelDescription, Tally } from "../../api/types";
import { count, moment, NOTHING } from "../../format";
import { Card, Meter } from "../../parts/bits";
import { type Column, Table } from "../../parts/table";

/** `alerts` counts predictions above 0.5, which are not errors. */
export const guardLabel = (guard: string): string => (guard === "alerts" ? "alerts (output above 0.5)" : guard);

const share = (tally?: Tally): number | null => (tally?.rollout_rows ? tally.rollout_bad / tally.rollout_rows : null);

interface Row {
  name: string;
  show: (version: number) => JSX.Element | string;
}

export function Comparison({ model }: { model: ModelDescription }): JSX.Element | null {
  const { rollout, aliases } = model.change?.state ?? {};
  const champion = aliases?.champion;
  if (!rollout || !champion) return null;
  const tallies = model.tallies.filter((tally) => tally.rollout === rollout.id);
  const versions = model.versions.filter(({ number }) => number === champion || number === rollout.candidate);
  const versionOf = (wanted: number) => versions.find(({ number }) => number === wanted);
  const guard = (name: string): Row => {
    const own = tallies.filter((tally) => tally.guard === name);
    const highest = Math.max(...own.map((tally) => share(tally) ?? 0));
    const show = (version: number): JSX.Element | string => {
      const tally = own.find((tally) => tally.version === version);
      const rate = share(tally);
      if (rate === null) return NOTHING;
      const text = `${(rate * 100).toFixed(2)} % of ${count(tally?.rollout_rows)} rows`;
      return <Meter share={highest && rate / highest} text={text} severity="" />;
    };
    return { name: `Guard ${guardLabel(name)}`, show };
  };
  const rows: Row[] = [
    ...[...new Set(tallies.map((tally) => tally.guard))].map(guard),
    ...[...new Set(versions.flatMap(({ metrics }) => Object.keys(metrics)))].map((name) => ({
      name,
      show: (version: number) => count(versionOf(version)?.metrics[name]),
    })),
    { name: "Registered", show: (version) => moment(versionOf(version)?.at_ms) },
  ];
  const column = (role: string, version: number): Column<Row> => ({
    name: `${role} v${version}`,
    value: () => null,
    show: (row) => row.show(version),
  });
  const columns: Column<Row>[] = [
    { name: "Measure", value: (row) => row.name },
    column("Champion", champion),
    column("Candidate", rollout.candidate),
  ];
  return (
    <Card title="Champion and candidate" actions={<span class="muted">Guards count since the rollout began</span>}>
      <Table label="Comparison" rows={rows} columns={columns} empty="" />
    </Card>
  );
}
