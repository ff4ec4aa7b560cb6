/** On a host: a hash of a template's roles, schema and rows. Its WAL can't tell a change, because Quorate writes there, too. */
import path from "node:path";
import { libpqHost, run } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";

/** By cluster. While no transaction has ended, the template isn't read again. */
const known = new Map<string, { readonly snapshot: unknown; readonly digest: string }>();

export async function digestOf({ cluster, dir, ports, postgres }: SidecarConfig): Promise<string> {
  const server = { socketDirectory: nodePaths(dir).run, port: ports.postgres };
  const [{ snapshot } = {}] = await localQuery(server, "select pg_current_snapshot()::text as snapshot");
  const last = known.get(cluster);
  if (last !== undefined && last.snapshot === snapshot) {
    return last.digest;
  }
  const dump = [
    path.join(postgres.binDir, "pg_dumpall"),
    `--host=${libpqHost(server.socketDirectory)}`,
    `--port=${server.port}`,
    "--username=postgres",
    "--exclude-database=postgres",
    "--no-unlogged-table-data",
    "--lock-wait-timeout=30000",
    "--restrict-key=digest", // otherwise a random one; the dump is never run
  ];
  const { stdout } = await run("bash", ["-o", "pipefail", "-c", '"$@" | sha256sum', "digest", ...dump], {
    timeoutMs: 3_600_000,
    env: { PGOPTIONS: ownSession },
  });
  const digest = stdout.slice(0, 64);
  known.set(cluster, { snapshot, digest });
  return digest;
}
