/**
 * For the few tests in which elapsed time is the promise. Such a bound means nothing while other tests take the
 * processors, so the table of checks gives every file that imports this module a run with nothing beside it.
 */

/** The runner sets this for a check that has such a twin, and for the changed tests of CI. A file that is started by hand asserts its bounds. */
export const besideOthersVariable = "QUORATE_BESIDE_OTHERS";

interface Reporter {
  ok(value: boolean, message: string): unknown;
  comment(message: string): unknown;
}

export function assertWithin(test: Reporter, tookMs: number, limitMs: number, what: string): void {
  const message = `${what}: ${tookMs.toFixed(1)} ms, and the limit is ${limitMs} ms`;
  if (process.env[besideOthersVariable] === undefined) {
    test.ok(tookMs < limitMs, message);
  } else {
    test.comment(message);
  }
}
