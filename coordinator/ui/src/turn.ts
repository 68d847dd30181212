// Renders expensive components, such as charts and graph layouts, one at a time, each in its own frame.

import { useEffect, useState } from "preact/hooks";

let queue = Promise.resolve();

const painted = (): Promise<void> => new Promise((done) => requestAnimationFrame(() => setTimeout(done)));

/** False until the component's turn has come. The component is queued as soon as `isWanted` is true. */
export function useTurn(isWanted = true): boolean {
  const [hasCome, setHasCome] = useState(false);
  useEffect(() => {
    if (!isWanted || hasCome) return;
    queue = queue.then(() => {
      setHasCome(true);
      return painted().then(painted);
    });
  }, [isWanted]);
  return hasCome;
}
