// A button with a confirmation dialog, which explains the action and shows the coordinator's error if it fails.

import type { ComponentChildren, JSX, TargetedSubmitEvent } from "preact";
import { useId, useRef, useState } from "preact/hooks";
import { refusalOf } from "../api/client";
import { Note, Sentence } from "./bits";

interface Props {
  label: string;
  question: string;
  isDangerous?: boolean;
  /** The consequences, and the fields of the form. */
  children: ComponentChildren;
  /** Runs when the dialog opens, to show a refusal before the user confirms. */
  check?: () => Promise<unknown>;
  run: (form: FormData) => Promise<unknown>;
}

export function Action({ label, question, isDangerous, children, check, run }: Props): JSX.Element {
  const dialog = useRef<HTMLDialogElement>(null);
  const [state, setState] = useState<{ isRunning?: boolean; error?: string }>({});
  const id = useId();
  const open = (): void => {
    setState({ isRunning: !!check });
    dialog.current?.querySelector("form")?.reset();
    dialog.current?.showModal();
    check?.().then(
      () => setState({}),
      (error) => setState({ error: refusalOf(error).message }),
    );
  };
  const submit = async (event: TargetedSubmitEvent<HTMLFormElement>): Promise<void> => {
    event.preventDefault();
    if (state.isRunning) return;
    setState({ isRunning: true });
    try {
      await run(new FormData(event.currentTarget));
      dialog.current?.close();
    } catch (error) {
      setState({ error: refusalOf(error).message });
    }
  };
  return (
    <>
      <button type="button" onClick={open}>
        {label}
      </button>
      <dialog ref={dialog} aria-labelledby={id}>
        <form onSubmit={submit}>
          <h2 id={id}>{question}</h2>
          {children}
          <div role="alert">
            {state.error && (
              <Note severity="critical">
                <Sentence text={state.error} />
              </Note>
            )}
          </div>
          <div class="actions">
            <button type="button" onClick={() => dialog.current?.close()}>
              Back
            </button>
            <button type="submit" class={isDangerous ? "danger" : "primary"} aria-disabled={state.isRunning}>
              {label}
            </button>
          </div>
        </form>
      </dialog>
    </>
  );
}
