// The login token: where it is kept, and when it ends. A logout ends it in all tabs of this browser.

import { store, stored } from "../storage";

/** Changes with each logout. A tab that was asleep at the time finds out by comparing. */
const readLogoutMark = (): string => stored("localStorage", "logout") ?? "";

/** Takes the token from the link that a coordinator prints, and removes it from the address bar. */
function takeLinkToken(): boolean {
  const given = /^#token=([!-~]+)$/.exec(location.hash)?.[1];
  if (!given) return false;
  history.replaceState(null, "", "#/");
  saveToken(given, false);
  return true;
}

function loadToken(): string | null {
  if ((stored("sessionStorage", "logout") ?? "") !== readLogoutMark()) store("sessionStorage", "token", null);
  return stored("sessionStorage", "token") ?? stored("localStorage", "token");
}

let token = loadToken();
let logoutMark = readLogoutMark();

export const getToken = (): string | null => (logoutMark === readLogoutMark() ? token : null);

export function saveToken(secret: string, remember: boolean): void {
  token = secret;
  logoutMark = readLogoutMark();
  store("sessionStorage", "logout", logoutMark);
  store("sessionStorage", "token", remember ? null : secret);
  if (remember) store("localStorage", "token", secret);
}

/** Forgets a token that the coordinator has refused. */
export function forgetToken(secret: string): void {
  if (token === secret) token = null;
  for (const place of ["sessionStorage", "localStorage"] as const) {
    if (stored(place, "token") === secret) store(place, "token", null);
  }
}

export function logOut(): void {
  store("localStorage", "token", null);
  store("sessionStorage", "token", null);
  store("localStorage", "logout", `${Date.now()}-${Math.random()}`);
  location.reload();
}

takeLinkToken();
window.addEventListener("hashchange", () => takeLinkToken() && location.reload());
for (const event of ["storage", "pageshow"]) {
  window.addEventListener(event, () => token !== getToken() && location.reload());
}
