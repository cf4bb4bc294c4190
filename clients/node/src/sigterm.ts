// One SIGTERM listener for all workers. It fires once, so a second signal ends the process.

const stops = new Set<() => void>();

function stopAll(): void {
  for (const stop of stops) stop();
}

/** Calls `stop` at the first SIGTERM. Returns a function that undoes this. */
export function onSigterm(stop: () => void): () => void {
  if (stops.size === 0) process.once("SIGTERM", stopAll);
  stops.add(stop);
  return () => {
    stops.delete(stop);
    if (stops.size === 0) process.off("SIGTERM", stopAll);
  };
}
