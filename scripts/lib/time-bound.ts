/**
 * For the few tests in which elapsed time is the promise. Such a bound means nothing while other tests take the
 * processors, so it is asserted only in a test that says `// needs: alone`. tests/gate.test.ts checks that there is one.
 */

/** The runner sets this for every check that doesn't run alone. A file that is started by hand asserts its bounds. */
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
