// Shows a drawing scaled to fit. The user zooms with the buttons or Ctrl and the wheel, and pans by dragging or scrolling.

import type { ComponentChildren, JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { px } from "../format";

const STEP = 1.4;
const SCALE_MAX = 2;

/** A taller drawing is scaled down to this height. */
const HEIGHT_MAX = 1200;

interface Props {
  label: string;
  width: number;
  height: number;
  children: ComponentChildren;
}

export function Viewport({ label, width, height, children }: Props): JSX.Element {
  const element = useRef<HTMLElement>(null);
  const [available, setAvailable] = useState(0);
  const [chosen, choose] = useState<number | null>(null);
  /** The point of the drawing that must stay at a position in the viewport while the scale changes. */
  const anchor = useRef<{ x: number; y: number; left: number; top: number }>(null);
  const fitted = Math.min(1, available / width, HEIGHT_MAX / height);
  const scale = Math.max(chosen ?? 0, fitted);
  useLayoutEffect(() => {
    const box = element.current as HTMLElement;
    const observer = new ResizeObserver(() => setAvailable(box.offsetWidth - 1));
    observer.observe(box);
    setAvailable(box.offsetWidth - 1);
    return () => observer.disconnect();
  }, []);
  useLayoutEffect(() => {
    const at = anchor.current;
    if (at) element.current?.scrollTo(at.x * scale - at.left, at.y * scale - at.top);
  }, [chosen]);
  const zoom = (factor: number, pointer?: MouseEvent): void => {
    const box = element.current as HTMLElement;
    const [outer, inner] = [box.getBoundingClientRect(), (box.firstChild as HTMLElement).getBoundingClientRect()];
    const [x, y] = pointer
      ? [pointer.clientX, pointer.clientY]
      : [outer.x + outer.width / 2, outer.y + outer.height / 2];
    anchor.current = { x: (x - inner.x) / scale, y: (y - inner.y) / scale, left: x - outer.x, top: y - outer.y };
    choose(Math.min(scale * factor, SCALE_MAX));
  };
  const wheel = (event: WheelEvent): void => {
    if (!event.ctrlKey && !event.metaKey) return;
    event.preventDefault();
    zoom(STEP ** -Math.max(Math.min(event.deltaY / 100, 1), -1), event);
  };
  const drag = ({ buttons, pointerType, movementX, movementY }: PointerEvent): void => {
    if (buttons === 1 && pointerType === "mouse") element.current?.scrollBy(-movementX, -movementY);
  };
  return (
    <div class="graph">
      <div class="zoom">
        <span class="muted">{Math.round(scale * 100)} %</span>
        <button type="button" aria-label="Zoom out" aria-disabled={scale <= fitted} onClick={() => zoom(1 / STEP)}>
          −
        </button>
        <button type="button" aria-label="Zoom in" aria-disabled={scale >= SCALE_MAX} onClick={() => zoom(STEP)}>
          +
        </button>
        <button type="button" onClick={() => choose(null)}>
          Fit
        </button>
      </div>
      <section
        ref={element}
        aria-label={label}
        tabIndex={0}
        style={{ maxHeight: `max(${Math.ceil(height * fitted) + 1}px, 70vh)` }}
        onWheel={wheel}
        onPointerMove={drag}
      >
        <div style={{ width: px(width * scale), height: px(height * scale) }}>
          <div style={{ width: px(width), height: px(height), transform: `scale(${scale})` }}>{children}</div>
        </div>
      </section>
    </div>
  );
}
