// needs: time
import { fileURLToPath } from "node:url";
import { run } from "@quorate/common";
import t from "tap";
import { gatewayMain } from "../src/pooler/pooler.ts";

const sidecarMain = fileURLToPath(new URL("../src/main.ts", import.meta.url));
const atExit = "process.on('exit', () => console.log(/amaro/.test(process.moduleLoadList)))";

async function hasCompiler(cache: string, ...args: string[]): Promise<string | undefined> {
  const options = { env: { NODE_COMPILE_CACHE: cache }, okCodes: [0, 2], timeoutMs: 300_000 };
  const { stdout } = await run(
    process.execPath,
    ["--import", `data:text/javascript,${atExit}`, ...args],
    options,
  );
  return stdout.trim().split("\n").at(-1);
}

t.test(
  "even at their first start, sidecar and gateway run without the compiler of TypeScript",
  async (test) => {
    const cache = test.testdir({ file: "" });
    test.equal(await hasCompiler(cache, sidecarMain), "false");
    test.equal(await hasCompiler(cache, gatewayMain, "--help"), "false");
    test.equal(
      await hasCompiler(`${cache}/file/none`, sidecarMain),
      "true",
      "control: it starts without a cache",
    );
  },
);
