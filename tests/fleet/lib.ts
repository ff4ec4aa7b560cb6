/** A fleet of three hosts for a test, each on a loopback address of its own. */
import "../../scripts/lib/small-nodes.ts";
import { execFile, execFileSync } from "node:child_process";
import { randomInt } from "node:crypto";
import { chmodSync, mkdtempSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { livePid, poll } from "@quorate/common";
import { hostPaths } from "@quorate/config/host-config.ts";
import type { Described } from "@quorate/fleet/databases.ts";
import pg from "pg";
import type { Test } from "tap";

export const main = fileURLToPath(import.meta.resolve("@quorate/cli/main.ts"));
export const hosts = ["h1", "h2", "h3"].slice(0, Number(process.env["QUORATE_HOSTS"] ?? 3));

export const until = <T>(what: string, probe: () => Promise<T> | T) =>
  poll(probe, { what, timeoutMs: 240_000, intervalMs: 1_000 });

/** `kept`: the directory of a fleet that outlives the test. */
export function testFleet(test: Test, kept?: string) {
  const dir = kept ?? mkdtempSync(path.join(tmpdir(), "qf-"));
  chmodSync(dir, 0o755);
  const net = `127.${randomInt(100, 250)}.${randomInt(250)}`;
  /** `words` are split at spaces, `more` are not. */
  const run = async <T = Described>(words: string, more: string[] = [], env: object = {}): Promise<T> => {
    const args = [main, ...words.split(" "), ...more, "--json", "--dir", dir];
    return JSON.parse(
      (await promisify(execFile)(process.execPath, args, { env: { ...process.env, ...env } })).stdout,
    );
  };
  const paths = (host: string) => hostPaths(path.join(dir, "hosts", host));
  // Not a teardown, with which tap would end the file at its first pause.
  const end = async (): Promise<void> => {
    await run("fleet down");
    if (test.passing() && kept === undefined && process.env["QUORATE_KEEP"] === undefined) {
      rmSync(dir, { recursive: true, force: true });
    }
  };
  test.comment(`the fleet is in ${dir}, which QUORATE_KEEP=1 keeps`);
  return {
    [Symbol.asyncDispose]: end,
    dir,
    net,
    run,
    paths,
    endedAt: (step: number, words: string) =>
      run(words, [], { QUORATE_TEST_END_AT_STEP: step }).then(
        () => false,
        (error) => error.signal === "SIGKILL" || Promise.reject(error),
      ),
    /** Each write of the host's agent fails until this is disposed of, as on a full disk. */
    withoutWrites: (host: string) => {
      const pid = livePid(paths(host).pidFile("agent"));
      // Even root may lack the right to limit another user's process.
      const { uid, gid } = statSync(`/proc/${pid}`);
      const limit = (bytes: string) =>
        void execFileSync("prlimit", [`--pid=${pid}`, `--fsize=${bytes}:`], { uid, gid });
      limit("0");
      return { [Symbol.dispose]: () => limit("unlimited") };
    },
    listed: async () => (await run<{ databases: Described[] }>("fleet list")).databases,
    up: `fleet up ${hosts.map((id, at) => `--host ${id}=${net}.${at + 1}/${"abc"[at]}`).join(" ")}`,
    postmaster: (host: string, { cluster }: Described) =>
      livePid(path.join(paths(host).node(cluster), "data/postmaster.pid")),
  };
}

/** Of a gateway; not connected yet. */
export function clientOf({ url }: Pick<Described, "url">): pg.Client {
  const { hostname: host, searchParams } = new URL(url);
  const ssl = { ca: readFileSync(searchParams.get("sslrootcert") ?? ""), host };
  return new pg.Client({ connectionString: url.split("?")[0], ssl }).on("error", () => undefined);
}

/** On a new connection. */
export async function query(tenant: Pick<Described, "url">, sql: string): Promise<unknown[]> {
  const client = clientOf(tenant);
  try {
    await client.connect();
    return [await client.query({ text: sql, rowMode: "array" })].flat().flatMap(({ rows }) => rows.flat());
  } finally {
    await client.end();
  }
}
