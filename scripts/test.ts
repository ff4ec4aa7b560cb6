/** The second half of `npm test`; scripts/bootstrap.js has installed what is needed to run this. */
import { messageOf } from "@quorate/common";
import { runTests } from "./lib/run-tests.ts";

process.exitCode = await runTests(process.argv.slice(2)).catch((error: unknown) => {
  console.error(`npm test: ${messageOf(error)}`);
  return 1;
});
