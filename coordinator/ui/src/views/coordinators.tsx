// The cluster's coordinators, shown below the workers.

import type { JSX } from "preact";
import { useTopic } from "../api/stream";
import type { Coordinator, ListCoordinatorsResponse } from "../api/types";
import { ago, count } from "../format";
import { Badge, Card } from "../parts/bits";
import { type Column, numbers, Table } from "../parts/table";

const COLUMNS: Column<Coordinator>[] = [
  { name: "Coordinator", value: (it) => it.name },
  { name: "Role", value: (it) => it.role.toLowerCase() },
  { name: "State", value: (it) => it.state, show: (it) => <Badge state={it.state} /> },
  { name: "Address", value: (it) => it.address },
  numbers("Entries behind", (it) => it.behind, count),
  { name: "Version", value: (it) => it.version },
  { name: "Last seen", value: (it) => it.seen_at_ms, show: (it) => ago(it.seen_at_ms) },
];

/** Nothing is shown for a single coordinator. */
export function Coordinators(): JSX.Element | null {
  const listed = useTopic<ListCoordinatorsResponse>("coordinators").value;
  if (!listed || listed.coordinators.length < 2) return null;
  const margin = listed.tolerated_failures ? `${listed.tolerated_failures} may fail` : "no more may fail";
  return (
    <Card title={`Coordinators: ${listed.leader ? margin : "no leader"}`}>
      <Table label="Coordinators" rows={listed.coordinators} columns={COLUMNS} id={(it) => it.address} empty="" />
    </Card>
  );
}
