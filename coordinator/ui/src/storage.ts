// Values that survive a reload. If the browser denies storage, the UI works without it.

type Place = "localStorage" | "sessionStorage";

export function stored(place: Place, key: string): string | null {
  try {
    return window[place].getItem(`edgeflow.${key}`);
  } catch {
    return null;
  }
}

/** null removes the value. */
export function store(place: Place, key: string, value: string | null): void {
  try {
    if (value === null) window[place].removeItem(`edgeflow.${key}`);
    else window[place].setItem(`edgeflow.${key}`, value);
  } catch {
    // The value lasts until the next reload.
  }
}
