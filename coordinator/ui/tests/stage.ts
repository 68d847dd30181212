// What each scene has: a browser, the coordinator's API, and the checks of a view.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import axe from "axe-core";
import { type Browser, type BrowserContext, chromium, type Locator, type Page } from "playwright-core";

/** Enough for anything that comes at all, on a machine with other things to do. */
const PATIENCE_MS = 120_000;

const DESK = { width: 1440, height: 900 };
const TELEPHONE = { width: 390, height: 844 };

export class Stage {
  /** Errors of scripts, dialogs that a script has opened, and violations of accessibility. */
  readonly faults: string[] = [];
  private readonly input = createInterface({ input: process.stdin });
  private readonly answers = this.input[Symbol.asyncIterator]();

  private constructor(
    private readonly browser: Browser,
    readonly context: BrowserContext,
    readonly page: Page,
    readonly given: Record<string, string> & { url: string },
  ) {
    this.watch(page);
    this.input.on("close", () => void browser.close().then(() => process.exit()));
  }

  static async open([executablePath, ...flags]: string[], given: Stage["given"]): Promise<Stage> {
    const browser = await chromium.launch({
      executablePath,
      args: flags.filter((flag) => !/^--(headless|enable-logging)/.test(flag)),
    });
    const context = await browser.newContext({ viewport: DESK, ignoreHTTPSErrors: true });
    context.setDefaultTimeout(PATIENCE_MS);
    return new Stage(browser, context, await context.newPage(), given);
  }

  async close(): Promise<void> {
    await this.browser.close();
    process.exit();
  }

  watch(page: Page): Page {
    page.on("pageerror", (error) => this.faults.push(String(error.stack)));
    page.on("dialog", (dialog) => {
      this.faults.push(`a script has opened the dialog ${dialog.message()}`);
      void dialog.dismiss();
    });
    page.on("console", (message) => /Content Security Policy/.test(message.text()) && this.faults.push(message.text()));
    return page;
  }

  /** Lets the test do something outside of the browser. */
  async ask(what: string): Promise<void> {
    console.log(`ask ${what}`);
    await this.answers.next();
  }

  async api<T>(route: string, body?: object): Promise<T> {
    const request = body && {
      method: "POST",
      headers: { "x-edgeflow": "1", "content-type": "application/json" },
      body: JSON.stringify(body),
    };
    const response = await fetch(`${this.given.url}api/v1/${route}`, request);
    const text = await response.text();
    assert.equal(response.status, 200, `${route}: ${text}`);
    return JSON.parse(text);
  }

  async go(place: string, page = this.page): Promise<void> {
    await page.goto(`${this.given.url}#/${place}`);
  }

  /** Waits until the main part of the page shows a text. */
  async sees(text: string | RegExp, page = this.page): Promise<void> {
    await page.locator("main", { hasText: text }).waitFor();
  }

  async until(what: string, holds: () => Promise<boolean>): Promise<void> {
    const deadline = Date.now() + PATIENCE_MS;
    while (!(await holds())) {
      assert.ok(Date.now() < deadline, `it did not come: ${what}`);
      await sleep(200);
    }
  }

  /** Presses Tab until the target has the focus. */
  async reach(target: Locator): Promise<void> {
    await target.waitFor();
    for (let presses = 0; !(await target.evaluate((element) => element === document.activeElement)); presses++) {
      assert.ok(presses < 150, `the keyboard does not reach ${target}`);
      await this.page.keyboard.press("Tab");
    }
  }

  /** Uses a link or a button by keyboard. */
  async use(role: "link" | "button", name: string | RegExp, within: Page | Locator = this.page): Promise<void> {
    await this.reach(within.getByRole(role, { name, exact: true }).first());
    await this.page.keyboard.press("Enter");
  }

  /** Checks the present view with axe in both themes, and that it fits a telephone. */
  async check(view: string): Promise<void> {
    const { page } = this;
    if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
    for (const [colorScheme, size] of [
      ["light", DESK],
      ["dark", DESK],
      ["dark", TELEPHONE],
    ] as const) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize(size);
      await page.locator(`html[data-theme="${colorScheme}"]`).waitFor();
      const name = `${view}-${size === DESK ? colorScheme : "telephone"}`;
      const { violations } = await page.evaluate<axe.AxeResults>("axe.run({ resultTypes: ['violations'] })");
      for (const { id, nodes } of violations)
        this.faults.push(`${name}: ${id}: ${nodes[0]?.html} ${nodes[0]?.failureSummary}`);
      const overhang = await page.evaluate(() => document.documentElement.scrollWidth - window.innerWidth);
      if (overhang > 0) this.faults.push(`${name} is ${overhang} px wider than its window`);
      const cut = await page.evaluate(
        () => [...document.querySelectorAll(".scroll")].filter((table) => table.scrollWidth > table.clientWidth).length,
      );
      if (size === TELEPHONE && cut > 0) this.faults.push(`${name} has ${cut} tables with hidden columns`);
      await this.picture(name);
    }
    await page.emulateMedia({ colorScheme: "light" });
    await page.setViewportSize(DESK);
  }

  async picture(name: string): Promise<void> {
    const folder = process.env.EDGEFLOW_SCREENSHOTS;
    if (folder) await this.page.screenshot({ path: `${folder}/${name}.png`, fullPage: true });
  }
}

/** Runs a step, and notes how long it took. */
export async function timed(what: string, step: () => Promise<unknown>): Promise<void> {
  const start = performance.now();
  await step();
  console.log(`${what}: ${((performance.now() - start) / 1000).toFixed(1)} s`);
}
