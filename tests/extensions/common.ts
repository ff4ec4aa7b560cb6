/** What the two clusters in this folder share. */
import path from "node:path";
import { poll, type RunResult, run } from "@quorate/common";
import { catalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import { makeBundle } from "@quorate/config/programs/bundles/make.ts";
import { noUpstreamVariable } from "@quorate/config/programs/bundles/sources.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, type TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { ClientConfig } from "pg";
import type { Test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";

// Tests download from the machine's mirror and from nowhere else.
process.env[noUpstreamVariable] = "1";

/** Runs statements in a new session. Returns the first column of the last one, with one line for each row. */
export type Sql = (text: string, values?: readonly unknown[]) => Promise<string>;

export const sqlAt =
  (target: string | ClientConfig): Sql =>
  (text, values = []) =>
    withClient(target, async (client) => {
      const results = [await client.query({ text, values: [...values], rowMode: "array" })].flat();
      return (results.at(-1)?.rows ?? []).map(([first]) => String(first)).join("\n");
    });

/** The superuser that the tests make, because "postgres" can't log in at a gateway. */
export const admin = { name: "admin", password: "only-for-this-test" };

export function asAdmin(url: string): string {
  return Object.assign(new URL(url), { username: admin.name, password: admin.password }).href;
}

export async function until(t: Test, what: string, check: () => Promise<boolean>): Promise<void> {
  await poll(check, { what, timeoutMs: 180_000, intervalMs: 1000 });
  t.pass(what);
}

/** Fills the cache before a cluster runs, because PostGIS takes longer to compile than a test's command may take. */
export async function buildCatalogue(t: Test): Promise<void> {
  const { prefix } = await ensurePostgres();
  for (const { name } of catalogue) {
    const { manifest } = await makeBundle(name, { prefix });
    t.comment(`${name} ${manifest.version}`);
  }
}

/** Returns what the commands have printed. */
export async function addCatalogue(t: Test, dir: string): Promise<string> {
  let printed = "";
  for (const { name, aliases } of catalogue) {
    const { code, stdout, stderr } = await quorate("extension", "add", aliases[0] ?? name, "--dir", dir);
    if (!t.equal(code, 0, `quorate extension add ${name}`)) {
      throw new Error(stdout + stderr);
    }
    t.comment(stdout + stderr);
    printed += stdout + stderr;
  }
  return printed;
}

/** Runs the program that a node has got with the bundle. */
export function pgRepack(cluster: TestCluster, url: string, ...args: string[]): Promise<RunResult> {
  const program = path.join(paths.node(cluster.dir, cluster.ids[0] ?? ""), "bundles/postgres/bin/pg_repack");
  return run(program, ["--dbname", asAdmin(url), ...args], {
    okCodes: [...Array(256).keys()],
    timeoutMs: 300_000,
  });
}
