// needs: postgres
import { chmodSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import t from "tap";
import { usePostgres } from "../../src/cluster/operations.ts";

t.test("a node doesn't go back to a minor release that would harm its data", async (t) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(dir, { recursive: true }));
  chmodSync(dir, 0o755);
  const write = (name: string, text: string): void => {
    mkdirSync(path.dirname(path.join(dir, name)), { recursive: true });
    writeFileSync(path.join(dir, name), text, { mode: 0o755 });
  };
  write("data/PG_VERSION", "18\n");
  write("quorate.so", "");
  for (const version of ["18.5", "18.6", "18.7"]) {
    write(`${version}/postgres`, `#!/bin/sh\necho 'postgres (PostgreSQL) ${version}'\n`);
    write(`${version}/pg_config`, `#!/bin/sh\necho '${dir}'\n`);
  }
  const change = (from: string, to: string): Promise<string> => {
    write(
      "sidecar.json",
      JSON.stringify({
        cluster: "main",
        node: { id: "n1", zone: "a" },
        ports: { postgres: 5502, grpc: 5512, http: 5522 },
        postgres: { binDir: from },
        tokenFile: "token",
        replication: { passwordFile: "replication" },
        app: { passwordFile: "app" },
      }),
    );
    return usePostgres(path.join(dir, "sidecar.json"), { binDir: path.join(dir, to), dryRun: true });
  };
  t.equal(await change("18.6", "18.7"), "18.7");
  t.equal(await change("18.6", "18.5"), "18.5");
  t.equal(await change("removed", "18.6"), "18.6");
  await t.rejects(change("18.7", "18.6"), /composite types/);
});
