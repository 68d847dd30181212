// The light or dark theme. Follows the system setting unless the user has chosen one.

import { Signal } from "./signal";
import { store, stored } from "./storage";

const system = matchMedia("(prefers-color-scheme: dark)");
const wanted = (): boolean => (stored("localStorage", "theme") ?? (system.matches ? "dark" : "light")) === "dark";

export const isDark = new Signal(wanted());

function show(dark: boolean): void {
  document.documentElement.dataset.theme = dark ? "dark" : "light";
  isDark.set(dark);
}

show(wanted());
system.addEventListener("change", () => show(wanted()));

export function switchTheme(): void {
  const dark = !isDark.value;
  store("localStorage", "theme", dark === system.matches ? null : dark ? "dark" : "light");
  show(dark);
}
