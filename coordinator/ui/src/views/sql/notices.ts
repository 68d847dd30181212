// The notices of a submission, which the page of the new job shows in this tab.

import { store, stored } from "../../storage";

export function rememberNotices(job: string, notices: string[]): void {
  store("sessionStorage", `notices ${job}`, notices.length > 0 ? JSON.stringify(notices) : null);
}

export function recallNotices(job: string): string[] {
  return JSON.parse(stored("sessionStorage", `notices ${job}`) ?? "[]");
}
