// The list of sites in all tiers, and the site view with its jobs.

import type { JSX } from "preact";
import { path } from "../api/client";
import { now, useTopic } from "../api/stream";
import type { Site as Described, Fleet, Overview, SiteJob, SiteLogLine, SiteLogLines, SiteRow } from "../api/types";
import { age, count, duration, NOTHING, pairs, size } from "../format";
import { Badge, Card, Facts, Meter, Sentence, Title, Waiting } from "../parts/bits";
import { type Figure, History } from "../parts/chart";
import { FindingList } from "../parts/findings";
import { type Column, numbers, Table } from "../parts/table";
import { href } from "../route";

const filled = ({ backlog }: SiteRow): number | null =>
  backlog?.limit_bytes ? backlog.bytes / backlog.limit_bytes : null;
const about = (site: SiteRow, text: string): string => (site.is_estimated ? `about ${text}` : text);
const missingBacklog = (site: SiteRow): string => (site.state === "CONNECTED" ? NOTHING : "unknown");
const fullIn = (atMs: number | null | undefined): string =>
  atMs == null ? NOTHING : atMs <= now() ? "now" : duration(Math.ceil((atMs - now()) / 1000) * 1000);

const isConnected = (site: SiteRow): boolean => site.state === "CONNECTED" || site.state === "CLONED";

function Link({ site }: { site: SiteRow }): JSX.Element {
  return (
    <>
      <Badge state={site.state} />
      {site.away_since_ms > 0 && <span class="muted"> {age(site.away_since_ms)}</span>}
    </>
  );
}

/** A connected site's jobs may still be stalled, which the badge of its link does not show. */
function SiteJobs({ site }: { site: SiteRow }): JSX.Element {
  const running = `${site.jobs_running} of ${site.jobs} running`;
  if (site.state === "UNKNOWN") return <>{NOTHING}</>;
  if (!isConnected(site) || !site.reason) return <>{running}</>;
  return <Badge state={site.jobs_running < site.jobs ? running : "stalled"} severity="warning" />;
}

const COLUMNS: Column<SiteRow>[] = [
  {
    name: "Site",
    kind: "text",
    value: (site) => `${site.name} ${pairs(site.labels)}`,
    show: (site) => (
      <a class={site.parent ? "below" : undefined} href={href("sites", site.name)}>
        {site.name}
      </a>
    ),
  },
  { name: "Tier", value: (site) => site.tier },
  { name: "Link", value: (site) => site.state, show: (site) => <Link site={site} /> },
  {
    name: "Jobs",
    value: (site) => site.jobs,
    show: (site) => <SiteJobs site={site} />,
  },
  {
    name: "Backlog",
    value: (site) => site.backlog?.bytes,
    show: (site) =>
      site.backlog ? <Meter share={filled(site)} text={about(site, size(site.backlog.bytes))} /> : missingBacklog(site),
  },
  {
    ...numbers<SiteRow>("Rows", (site) => site.backlog?.rows, count),
    show: (site) => (site.backlog ? about(site, count(site.backlog.rows)) : missingBacklog(site)),
  },
  numbers("Oldest", (site) => site.backlog?.since_ms, age),
  numbers("Full in", (site) => site.full_at_ms, fullIn),
  numbers("Free disk", (site) => site.free_bytes, size),
  { name: "Reason", kind: "text", value: (site) => site.reason, show: (site) => <Sentence text={site.reason} /> },
];

/** Lists sites with a problem, their own or a descendant's, first. Each is followed by its descendants. */
export function SiteTable({ sites, pageRows }: { sites: SiteRow[]; pageRows?: number }): JSX.Element {
  const parents = new Map(sites.map((site) => [site.name, site.parent]));
  const root = (name: string): string => {
    const parent = parents.get(name);
    return parent && parent.length < name.length ? root(parent) : name;
  };
  const unwell = new Set(
    sites.filter((site) => site.state !== "CONNECTED" || site.reason).map((site) => root(site.name)),
  );
  const isWell = (site: SiteRow): boolean => !unwell.has(root(site.name));
  const rows = [...sites.filter((site) => !isWell(site)), ...sites.filter(isWell)];
  const empty = (
    <>
      No site yet. A gateway becomes one with <code>efctl serve --parent URL --site NAME</code>.
    </>
  );
  return (
    <Table label="Sites" rows={rows} columns={COLUMNS} id={(site) => site.name} empty={empty} pageRows={pageRows} />
  );
}

/** The most severe findings about all sites, or about one. */
function SiteFindings({ name }: { name?: string }): JSX.Element | null {
  const all = useTopic<Overview>("overview").value?.findings?.findings ?? [];
  const findings = all.filter((finding) => finding.about === "site" && (name ?? finding.id) === finding.id);
  return findings.length > 0 ? <FindingList findings={findings.slice(0, 3)} here={name} /> : null;
}

const LINES: Column<SiteLogLine & { id: number }>[] = [
  numbers("Age", (line) => line.at_ms, age),
  {
    name: "Site",
    kind: "text",
    value: (line) => line.site,
    show: (line) => <a href={href("sites", line.site)}>{line.site}</a>,
  },
  { name: "Level", value: (line) => line.level },
  { name: "Message", kind: "text", value: (line) => line.message },
];

/** The newest log lines of the sites whose names match the pattern. Nothing is shown if there are none. */
function SiteLog({ pattern }: { pattern: string }): JSX.Element | null {
  const lines = useTopic<SiteLogLines>(path`sites/${pattern}/logs`).value?.lines ?? [];
  const rows = lines.map((line, id) => ({ ...line, id })).reverse();
  return rows.length > 0 ? (
    <Card title="Warnings and errors">
      <Table label="Log lines" rows={rows} columns={LINES} id={(line) => String(line.id)} empty="" pageRows={10} />
    </Card>
  ) : null;
}

const upgrade = ({ release }: Described): string =>
  release?.stage ? `to ${release.target}: ${release.stage} ${release.reason}`.trim() : "";

export function Sites(): JSX.Element {
  const topic = useTopic<Fleet>("fleet");
  const all = topic.value?.sites ?? [];
  return (
    <>
      <Title text="Sites" />
      <SiteFindings />
      {topic.value ? (
        <Card title={`${all.filter(isConnected).length} of ${all.length} connected`}>
          <SiteTable sites={topic.value.sites} />
        </Card>
      ) : (
        <Waiting topic={topic} />
      )}
      <SiteLog pattern="*" />
    </>
  );
}

const isStalled = (job: SiteJob): boolean => job.state === "RUNNING" && job.waits !== "";

const JOBS: Column<SiteJob>[] = [
  {
    name: "Job",
    kind: "text",
    value: (job) => job.name,
    show: (job) => <a href={href("jobs", job.job)}>{job.name}</a>,
  },
  { name: "State", value: (job) => job.state, show: (job) => <Badge state={isStalled(job) ? "STALLED" : job.state} /> },
  {
    name: "Revision",
    value: (job) => (job.revision === job.wanted ? job.revision : `${job.revision}, expected ${job.wanted}`),
  },
  numbers("Backlog rows", (job) => job.backlog?.rows, count),
  numbers("Size", (job) => job.backlog?.bytes, size),
  numbers("Limit", (job) => job.backlog?.limit_bytes || null, size),
  numbers("Dropped", (job) => job.losses?.dropped_rows, count),
  { name: "Reason", kind: "text", value: (job) => job.reason, show: (job) => <Sentence text={job.reason} /> },
];

type Copy = SiteJob["copies"][number] & { job: string };

/** The time since the site last knew its copy of a table to be current. */
function copyAge(site: Described, copy: Copy): string {
  if (!copy.checksum) return "no copy yet";
  if (copy.current_until_ms) return age(copy.current_until_ms);
  return site.state === "CONNECTED" ? "current" : age(site.seen_at_ms);
}

function Copies({ site }: { site: Described }): JSX.Element | null {
  const copies = site.jobs.flatMap((job) => job.copies.map((copy) => ({ ...copy, job: job.name })));
  if (copies.length === 0) return null;
  const columns: Column<Copy>[] = [
    { name: "Table", kind: "text", value: (copy) => copy.table },
    { name: "Job", kind: "text", value: (copy) => copy.job },
    { name: "Age", value: (copy) => copyAge(site, copy) },
    numbers("Rows", (copy) => copy.rows, count),
    numbers("Changed", (copy) => copy.changed_ms || null, age),
    { name: "Checksum", value: (copy) => copy.checksum },
  ];
  return (
    <Card title="Copies of tables">
      <Table
        label="Copies of tables"
        rows={copies}
        columns={columns}
        id={(copy) => `${copy.job}/${copy.table}/${copy.checksum}`}
        empty=""
      />
    </Card>
  );
}

const FIGURES: Figure[] = [
  { title: "Backlog", series: { backlog_bytes: "" }, show: size, reaches: 1000 },
  { title: "Backlog rows", series: { backlog_rows: "" }, show: count, reaches: 4 },
  { title: "Free disk", series: { free_bytes: "" }, show: size, isOptional: true },
];

export function Site({ name }: { name: string }): JSX.Element {
  const topic = useTopic<Described>(path`sites/${name}`);
  const site = topic.value;
  if (!site)
    return (
      <>
        <Title text={name} />
        <Waiting topic={topic} />
      </>
    );
  return (
    <>
      <Title text={name}>
        <Badge state={site.state} />
        {site.jobs.some(isStalled) && <Badge state="STALLED" />}
      </Title>
      <SiteFindings name={name} />
      <Card title="Details">
        <Facts
          facts={[
            ["Tier", site.tier],
            ["Parent", site.parent],
            ["Labels", pairs(site.labels)],
            ["Version", site.version],
            ["Release", site.release?.version ?? ""],
            ["Upgrade", upgrade(site)],
            ["Free disk", size(site.free_bytes || null)],
            ["Child sites", site.below.length],
            ["Offline for", site.state === "AWAY" ? age(site.seen_at_ms) : ""],
          ]}
        />
      </Card>
      <History topic={path`sites/${name}/charts`} figures={FIGURES} />
      <Copies site={site} />
      <Card title="Jobs, as last reported by the site">
        <Table
          label="Jobs"
          rows={site.jobs}
          columns={JOBS}
          id={(job) => job.job}
          empty="The site runs no jobs from this coordinator."
        />
      </Card>
      <SiteLog pattern={name} />
    </>
  );
}
