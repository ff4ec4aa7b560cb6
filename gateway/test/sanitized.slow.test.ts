// needs: nothing
/** The tests of the native transport that need no PostgreSQL, with the addon under AddressSanitizer and UBSan. */
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import t from "tap";
import { buildNative } from "../src/transport/native-build.ts";

t.setTimeout(0);
const work = mkdtempSync(path.join(tmpdir(), "gateway-sanitized-"));
t.teardown(() => rmSync(work, { recursive: true, force: true }));
const compiler = path.join(work, "cc");
const flags = "-O1 -g -fno-omit-frame-pointer -fsanitize=address,undefined -fno-sanitize-recover=all";
writeFileSync(compiler, `#!/bin/sh\nLD_PRELOAD= exec gcc "$@" ${flags}\n`, { mode: 0o755 });
// The addon's name doesn't depend on the compiler, so it needs a cache of its own.
Object.assign(process.env, { CC: compiler, QUORATE_CACHE_DIR: work });

/** Node itself isn't built with the sanitizer, and doesn't free its memory when it ends. */
const env = {
  LD_PRELOAD: (await run("gcc", ["-print-file-name=libasan.so"])).stdout.trim(),
  ASAN_OPTIONS: "detect_leaks=0",
};
const node = (...args: string[]) => run(process.execPath, args, { env, okCodes: [0, 1], timeoutMs: 600_000 });

t.test("the sanitizer sees the addon, and would report a fault", async (t) => {
  const build = buildNative();
  t.ok("file" in build && readFileSync(build.file).includes("__asan_report_store"), JSON.stringify(build));
  const faulty = path.join(work, "faulty.node");
  const input = `#include <stdlib.h>
    __attribute__((constructor)) static void start(void) { volatile char *volatile p = malloc(8); p[8] = 1; }`;
  await run(compiler, ["-shared", "-fPIC", "-o", faulty, "-xc", "-"], { input });
  const { code, stderr } = await node("-e", `process.dlopen({ exports: {} }, ${JSON.stringify(faulty)})`);
  t.match({ code, stderr }, { code: 1, stderr: /AddressSanitizer: heap-buffer-overflow/ });
});

for (const name of ["native-tls.slow", "receives.slow", "relay.slow", "server-certificates"]) {
  t.test(name, async (t) => {
    const { code, stdout, stderr } = await node(path.join(import.meta.dirname, `${name}.test.ts`));
    t.notMatch(stderr, /Sanitizer|runtime error/);
    t.equal(code, 0, "its assertions hold", { stdout: stdout.slice(-5_000) });
  });
}
