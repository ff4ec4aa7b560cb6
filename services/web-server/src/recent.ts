/** However many people look, the nodes are asked only once. */

/** Callers share an answer, or a failure, that is under way or at most `ageMs` old. */
export function recent<T>(ask: () => Promise<T>): (ageMs: number) => Promise<T> {
  let answer: Promise<T> | undefined;
  let atMs = 0;
  return (ageMs) => {
    if (answer === undefined || performance.now() - atMs >= ageMs) {
      atMs = Number.POSITIVE_INFINITY;
      answer = ask().finally(() => {
        atMs = performance.now();
      });
    }
    return answer;
  };
}
