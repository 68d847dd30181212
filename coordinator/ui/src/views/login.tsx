// The login form.

import type { JSX, TargetedSubmitEvent } from "preact";
import { useState } from "preact/hooks";
import { logIn, loginEnded, refusalOf } from "../api/client";
import { Note, Sentence, Title } from "../parts/bits";

export function Login(): JSX.Element {
  const [error, setError] = useState(loginEnded.value);
  const submit = (event: TargetedSubmitEvent<HTMLFormElement>): void => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    logIn(String(form.get("token")).trim(), form.has("remember")).catch((error) => setError(refusalOf(error).message));
  };
  return (
    <form class="card login" onSubmit={submit}>
      <Title text="Log in" />
      <label>
        Token <input name="token" type="password" autocomplete="current-password" required />
      </label>
      <label class="check">
        <input name="remember" type="checkbox" /> Stay logged in on this device
      </label>
      <div role="alert">
        {error && (
          <Note severity="critical">
            <Sentence text={error} />
          </Note>
        )}
      </div>
      <button type="submit" class="primary">
        Log in
      </button>
      <p class="muted">
        On the coordinator's machine, open the link that it printed when it started. Or ask an admin for a token from{" "}
        <code>efctl token create --role viewer --name NAME</code>
      </p>
    </form>
  );
}
