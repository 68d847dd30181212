// Line charts. The caption shows the latest values, or those under the pointer.

import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { path } from "../api/client";
import { now, useTopic } from "../api/stream";
import type { Charts, JobEvent, JobEvents } from "../api/types";
import { type Known, moment, px, words } from "../format";
import { useSignal } from "../signal";
import { isDark } from "../theme";
import { useTurn } from "../turn";
import { rangeMinutes, TimeRange } from "./time-range";

export interface Line {
  name: string;
  /** Ascending. */
  x: number[];
  y: (number | null)[];
}

interface Props {
  title: string;
  lines: Line[];
  show: (value: Known) => string;
  /** Whether x is in milliseconds since the epoch, rather than a row number. */
  isTime?: boolean;
  /** The axis begins at 0, and reaches at least this. Without it the axis fits the values. */
  reaches?: number;
  height?: number;
  /** Events to mark on the time axis. */
  events?: JobEvent[];
}

export const LINES_MAX = 8;

const HEIGHT = 130;

/** Tick intervals of a time axis. Labels have a precision of one second. */
const TICKS_MS = [
  1, 2, 5, 15, 30, 60, 120, 300, 900, 1800, 3600, 10_800, 21_600, 86_400, 604_800, 2_592_000, 31_536_000,
].map((s) => s * 1000);

function options({ lines, show, isTime = true, reaches, height = HEIGHT }: Props, element: HTMLElement): uPlot.Options {
  const style = getComputedStyle(element);
  const colour = (name: string): string => style.getPropertyValue(`--${name}`).trim();
  const axis = {
    stroke: colour("muted"),
    font: `11px ${style.fontFamily}`,
    ticks: { show: false },
    grid: { stroke: colour("line"), width: 1 },
  };
  const clock = (_: uPlot, ticks: number[], _axis: number, _space: number, step: number): string[] =>
    ticks.map((ms) => moment(ms).slice(...(step >= 86_400_000 ? [0, 10] : [11, step < 60_000 ? 19 : 16])));
  const series = (index: number): uPlot.Series => {
    const stroke = colour(`series-${index}`);
    return {
      stroke,
      width: 1.75,
      fill: lines.length === 1 && reaches ? `${stroke}1f` : undefined,
      dash: index % 2 ? [6, 3] : [],
    };
  };
  return {
    width: element.clientWidth,
    height,
    ms: 1,
    tzDate: (ms) => uPlot.tzDate(new Date(ms), "Etc/UTC"),
    legend: { show: false },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { time: isTime, range: (_, min, max) => (min === max ? [min - (isTime ? 30_000 : 1), max] : [min, max]) },
      y: reaches ? { range: (_, _min, max) => [0, Math.max(max * 1.05, reaches)] } : {},
    },
    padding: [8, 26, 0, 0],
    axes: [
      {
        ...axis,
        size: 26,
        space: 80,
        ...(isTime && { incrs: TICKS_MS }),
        grid: { show: false },
        values: isTime ? clock : undefined,
      },
      { ...axis, size: 62, space: 26, values: (_, ticks) => ticks.map(show) },
    ],
    series: [{}, ...lines.map((_, index) => series(index))],
  };
}

export function Chart(props: Props): JSX.Element {
  const { title, lines, show, isTime = true, events = [] } = props;
  const [marks, setMarks] = useState<{ event: JobEvent; left: number }[]>([]);
  const newest = useRef(events);
  newest.current = events;
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const [pointed, setPointed] = useState<number | null>(null);
  const dark = useSignal(isDark);
  const hasPoints = lines.some(({ x }) => x.length > 0);
  const isDrawn = useTurn(hasPoints) && hasPoints;
  useEffect(() => {
    const box = element.current;
    if (!box || !isDrawn) return;
    const place = (drawn: uPlot): void => {
      const placed = newest.current.map((event) => ({ event, x: drawn.valToPos(event.at_ms, "x") }));
      const inside = placed.filter(({ x }) => x >= 0 && x <= drawn.over.clientWidth);
      setMarks(inside.map(({ event, x }) => ({ event, left: drawn.over.offsetLeft + x })));
    };
    const hooks = {
      draw: [place],
      setCursor: [({ cursor, data }: uPlot) => setPointed(data[0][cursor.idx ?? -1] ?? null)],
    };
    const made = new uPlot({ ...options(props, box), hooks }, [[], ...lines.map(() => [])], box);
    const observer = new ResizeObserver(() => {
      // The cleanup runs only after the next paint, so the removal of the chart is observed too.
      if (box.isConnected && box.clientWidth !== made.width)
        made.setSize({ width: box.clientWidth, height: made.height });
    });
    observer.observe(box);
    plot.current = made;
    return () => {
      observer.disconnect();
      made.destroy();
    };
  }, [dark, isDrawn, lines.length, isTime]);
  const ends = lines.map(({ name, x, y }) => [name, x.length, x[0], x.at(-1), y.at(-1)]).join();
  useEffect(() => {
    if (isDrawn) plot.current?.setData(uPlot.join(lines.map(({ x, y }) => [x, y])));
  }, [dark, isDrawn, ends, isTime, events.at(-1)?.sequence]);
  return (
    <figure class="chart">
      <figcaption>
        <b>{title}</b>
        {lines.map(({ name, x, y }, index) => (
          <span key={name}>
            <i style={{ borderTop: `3px ${index % 2 ? "dotted" : "solid"} var(--series-${index})` }} />
            {name && `${name}: `}
            <b>{show(pointed === null ? y.at(-1) : y[x.indexOf(pointed)])}</b>
          </span>
        ))}
      </figcaption>
      {hasPoints ? (
        <div aria-hidden="true">
          <div ref={element} style={{ height: px(props.height ?? HEIGHT) }} />
          {marks.map(({ event: { sequence, at_ms, kind, message }, left }) => (
            <span
              key={sequence}
              class={`mark ${["FAILURE", "LOSS"].includes(kind) ? "critical" : "notice"}`}
              style={{ left: px(left) }}
              title={`${moment(at_ms)} ${words(kind)}: ${message}`}
            />
          ))}
        </div>
      ) : (
        <p class="empty">No data</p>
      )}
    </figure>
  );
}

export interface Figure {
  title: string;
  /** Maps series names in the API to line labels. */
  series: Record<string, string>;
  show: (value: Known) => string;
  reaches?: number;
  /** Hides the chart while all values are zero. */
  isOptional?: boolean;
}

/** Points that are further apart have a gap between them. */
const GAP_MS = 70_000;

/** Charts of the chosen time range, from a `charts` topic. They mark the events of `job`. */
export function History({ topic, figures, job }: { topic: string; figures: Figure[]; job?: string }): JSX.Element {
  const since = now() - useSignal(rangeMinutes) * 60_000;
  const charts = (useTopic<Charts>(topic).value?.charts ?? []).map(({ name, at_ms, values }) => {
    const first = at_ms.filter((ms) => ms < since).length;
    return { name, at_ms: at_ms.slice(first), values: values.slice(first) };
  });
  const events = useTopic<JobEvents>(job ? path`jobs/${job}/events` : null).value?.events;
  const line = ([series, name]: [string, string]): Line => {
    const { at_ms = [], values = [] } = charts.find((chart) => chart.name === series) ?? {};
    const isAfterGap = (index: number): boolean => (at_ms[index] ?? 0) - (at_ms[index - 1] ?? Infinity) > GAP_MS;
    return {
      name,
      x: at_ms.flatMap((ms, index) => (isAfterGap(index) ? [ms - 1, ms] : [ms])),
      y: values.flatMap((value, index) => (isAfterGap(index) ? [null, value] : [value])),
    };
  };
  return (
    <>
      <div class="fields">
        <TimeRange />
        {job && <span class="muted">Vertical lines mark events; point at one to read it.</span>}
      </div>
      <div class="charts">
        {figures.map(({ title, series, show, reaches = 1, isOptional }) => {
          const lines = Object.entries(series).map(line);
          return (
            (!isOptional || lines.some(({ y }) => y.some(Boolean))) && (
              <Chart key={title} {...{ title, lines, show, reaches, events }} />
            )
          );
        })}
      </div>
    </>
  );
}
