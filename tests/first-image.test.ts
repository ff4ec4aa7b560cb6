// needs: nothing
/** The image's scripts take the volume of the first release's image. */
import { once } from "node:events";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import path from "node:path";
import { run } from "@quorate/common";
import { test } from "tap";
import { repoRoot } from "../scripts/lib/repo.ts";

test("the entry point", async (t) => {
  const root = t.testdir({
    old: { "sidecar.json": "" },
    both: { "sidecar.json": "", node: { "sidecar.json": "" } },
  });
  mkdirSync(path.join(root, "node_modules/node/bin"), { recursive: true });
  writeFileSync(path.join(root, "node_modules/node/bin/node"), '#!/bin/sh\necho "$@"\n', { mode: 0o755 });
  const script = readFileSync(path.join(repoRoot, "deploy/quorate.sh"), "utf8").replace(
    /^root=.*/m,
    "root=.",
  );
  const started = async (volume: string | undefined, ...args: string[]): Promise<string> => {
    const env = { QUORATE_DIR: volume && `${volume}/node` };
    return (await run("sh", ["-c", script, "quorate", ...args], { cwd: root, env })).stdout.trim();
  };
  t.match(await started("old", "node", "run"), /sidecar\/src\/main\.\w+ --config old\/sidecar\.json$/);
  for (const volume of ["new", "both", undefined]) {
    t.match(await started(volume, "node", "run"), /cli\/src\/main\.\w+ node run$/, `control: ${volume}`);
  }
  t.match(await started("old", "status"), /cli\/src\/main\.\w+ status$/);
});

test("the health check asks the port of the old sidecar.json", async (t) => {
  let code = 200;
  const server = createServer(({ url }, response) => response.writeHead(url === "/ready" ? code : 404).end());
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.teardown(() => void server.close());
  const { port } = server.address() as AddressInfo;
  const volume = t.testdir({ "sidecar.json": JSON.stringify({ ports: { http: port } }) });
  const env = {
    QUORATE_DIR: `${volume}/node`,
    PATH: `${path.dirname(process.execPath)}:${process.env["PATH"]}`,
  };
  const check = () => run("sh", [path.join(repoRoot, "deploy/healthcheck.sh")], { env, okCodes: [0, 1] });
  t.equal((await check()).code, 0);
  code = 503;
  t.equal((await check()).code, 1);
});
