/**
 * A load without pauses takes all processor time that it can get, so it slows the test that it accompanies, and those
 * beside it. Where the load is only a witness, its clients rest. With QUORATE_FULL_LOAD they don't (in the tests `*-full-load.slow.test.ts`).
 */
import { sleep } from "@quorate/common";

export const isFullLoad: boolean = process.env["QUORATE_FULL_LOAD"] !== undefined;

export async function rest(durationMs: number): Promise<void> {
  if (!isFullLoad) {
    await sleep(durationMs);
  }
}
