// The current route is the URL fragment, so reloads and links open the same view.

import { Signal } from "./signal";

function decoded(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

const parts = (): string[] => location.hash.replace(/^#\/?/, "").split("/").map(decoded);

export const route = new Signal(parts());
window.addEventListener("hashchange", () => route.set(parts()));

export const href = (...names: string[]): string => `#/${names.map(encodeURIComponent).join("/")}`;

export function go(...names: string[]): void {
  location.hash = href(...names);
}
