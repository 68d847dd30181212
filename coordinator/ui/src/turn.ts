// Parts that are costly to make, such as a chart or the layout of a graph, start one after the other, each in a frame of its own.

import { useEffect, useState } from "preact/hooks";

let queue = Promise.resolve();

const painted = (): Promise<void> => new Promise((done) => requestAnimationFrame(() => setTimeout(done)));

/** False until the component's turn has come. It queues for one as soon as `isWanted` holds. */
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
