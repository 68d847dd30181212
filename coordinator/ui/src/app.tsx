// The application shell: navigation, login, connection status, and the view for the current URL.

import "uplot/dist/uPlot.min.css";
import "./style/base.css";
import "./style/parts.css";
import "./style/views.css";
import { type JSX, render } from "preact";
import { useEffect, useErrorBoundary, useRef } from "preact/hooks";
import { caller, hasToken, identify, maySubmit } from "./api/client";
import { lostSince } from "./api/stream";
import { logOut } from "./api/token";
import { moment } from "./format";
import { Note, Title } from "./parts/bits";
import { href, route } from "./route";
import { useSignal } from "./signal";
import { isDark, switchTheme } from "./theme";
import { Job } from "./views/job";
import { Login } from "./views/login";
import { Model, Models } from "./views/models";
import { Overview } from "./views/overview";
import { Site, Sites } from "./views/sites";
import { Sql } from "./views/sql";
import { Worker, Workers } from "./views/workers";

const SECTIONS = [
  ["", "Overview"],
  ["workers", "Workers"],
  ["sites", "Sites"],
  ["models", "Models"],
  ["sql", "SQL"],
] as const;

function View({ place }: { place: string[] }): JSX.Element {
  const [section, name, ...rest] = place;
  const [error] = useErrorBoundary();
  if (error) return <Note severity="critical">This view has failed: {String(error)}. Please reload the page.</Note>;
  if (!section) return <Overview />;
  if (section === "jobs" && name) return <Job job={name} tab={rest[0] ?? ""} />;
  if (section === "workers") return name ? <Worker id={name} /> : <Workers />;
  if (section === "sites") return name ? <Site name={name} /> : <Sites />;
  if (section === "models") return name ? <Model name={name} /> : <Models />;
  if (section === "sql") return <Sql replaces={name} />;
  return <Title text="Page not found" />;
}

function App(): JSX.Element {
  const [place, who, lost, dark] = [useSignal(route), useSignal(caller), useSignal(lostSince), useSignal(isDark)];
  const main = useRef<HTMLElement>(null);
  const view = place.slice(0, 2).join("/");
  const shown = useRef(view);
  useEffect(() => {
    // Move keyboard and screen reader focus to the start of a new view.
    if (shown.current !== view) {
      main.current?.focus({ preventScroll: true });
      window.scrollTo(0, 0);
    }
    shown.current = view;
  }, [view]);
  const current = place[0] === "jobs" ? "" : place[0];
  return (
    <>
      <header class="top">
        <button type="button" class="skip" onClick={() => main.current?.focus()}>
          Skip to the content
        </button>
        <span class="brand">
          <svg viewBox="0 0 24 24" aria-hidden="true">
            <rect width="24" height="24" rx="6" />
            <path d="M5 7h4l5 5h5M5 17h4l5-5" />
          </svg>
          EdgeFlow
        </span>
        <nav aria-label="Sections">
          {who !== null &&
            SECTIONS.filter(([name]) => name !== "sql" || maySubmit()).map(([name, label]) => (
              <a key={name} href={href(name)} aria-current={name === current ? "page" : undefined}>
                {label}
              </a>
            ))}
        </nav>
        <span class="account">
          {who && hasToken() && (
            <>
              <span class="muted">
                {who.name} · {who.role}
              </span>
              <button type="button" onClick={logOut}>
                Log out
              </button>
            </>
          )}
          <button type="button" onClick={switchTheme}>
            {dark ? "Light" : "Dark"}
            <span class="unseen"> theme</span>
          </button>
        </span>
      </header>
      <main ref={main} tabIndex={-1}>
        <div role="status">
          {lost !== null && who !== null && (
            <Note severity="critical">
              The coordinator has not responded since {moment(lost)} UTC, so the data below is stale. Jobs keep running
              without it. Reconnecting…
            </Note>
          )}
        </div>
        {who === null ? <Login /> : <View key={view} place={place} />}
      </main>
      <footer>
        <span>Times are in UTC</span>
        <a href="api/v1/openapi.json">API</a>
        <a href="ui/licenses.txt">Licences</a>
      </footer>
    </>
  );
}

function learnCaller(): void {
  identify().catch(() => caller.value === undefined && setTimeout(learnCaller, 1000));
}

learnCaller();
render(<App />, document.body.appendChild(document.createElement("div")));
