// needs: postgres
/**
 * Nodes that have names change leaders, and restart, while their resolver fails or hangs. The file runs itself again in
 * namespaces for network and mounts, where it is the only name server.
 */

import { execFileSync, spawnSync } from "node:child_process";
import { createSocket } from "node:dgram";
import { chmodSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { poll, run } from "@quorate/common";
import { cacheRoot } from "@quorate/config/programs/cache.ts";
import type { ClusterPicture } from "@quorate/control/status/cluster-status.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { Service } from "@quorate/lab/machines/site.ts";
import { tellIfFailed } from "@quorate/lab/told.ts";
import { binVariable } from "@quorate/lab/version.ts";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { repoRoot } from "../../scripts/lib/repo.ts";

const { bin } = await ensurePostgres();
const canIsolate = process.getuid?.() === 0;
if (canIsolate && process.argv[2] !== "inside") {
  const spaces = ["--net", "--mount", "--ipc", "--pid", "--mount-proc", "--kill-child"];
  // The shell is process 1, which collects the Postgres processes that lose their parent.
  const command = ["sh", "-c", '"$0" "$1" inside; exit $?', process.execPath, import.meta.filename];
  process.exit(spawnSync("unshare", [...spaces, ...command], { stdio: "inherit" }).status ?? 1);
}
const { test } = await import("tap");

const ids = ["n1", "n2", "n3"];
const addresses = new Map(ids.map((id, at) => [id, `10.9.0.${at + 1}`]));
const portOf = (id: string): number => 6000 + 10 * ids.indexOf(id);
const ip = (line: string): void => void execFileSync("ip", line.split(" "));
let mode: "answers" | "fails" | "hangs" = "answers";

/** RFC 1035: the question again, and for type A of a node's name one record. */
function answerTo(query: Buffer): Buffer {
  const end = query.indexOf(0, 12) + 5;
  const address = addresses.get(query.toString("latin1", 13, 13 + (query[12] ?? 0)));
  const hasRecord = mode === "answers" && address !== undefined && query.readUInt16BE(end - 4) === 1;
  const code = mode === "fails" ? 2 : address === undefined ? 3 : 0;
  const header = [...query.subarray(0, 2), 0x81, 0x80 | code, 0, 1, 0, hasRecord ? 1 : 0, 0, 0, 0, 0];
  const record = hasRecord ? [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, ...address.split(".").map(Number)] : [];
  return Buffer.from([...header, ...query.subarray(12, end), ...record]);
}

test("a cluster of named nodes needs no resolver", { skip: !canIsolate && "needs root" }, async (t) => {
  t.setTimeout(900_000);
  const root = mkdtempSync(path.join(tmpdir(), "quorate-dns-"));
  chmodSync(root, 0o755);
  // A question that hangs does so for longer than any wait of this test.
  writeFileSync(`${root}/resolv.conf`, "nameserver 127.0.0.1\noptions timeout:30 attempts:5\n");
  execFileSync("mount", ["--bind", `${root}/resolv.conf`, "/etc/resolv.conf"]);
  for (const line of ["link set lo up", "link add here type veth peer name nowhere", "link set here up"]) {
    ip(line);
  }
  ip("link set nowhere up");
  ip("addr add 10.9.0.100/24 dev here");
  for (const address of addresses.values()) {
    ip(`addr add ${address}/32 dev here`);
  }
  const resolver = createSocket("udp4", (query, from) => {
    if (mode !== "hangs") {
      resolver.send(answerTo(query), from.port, from.address);
    }
  });
  await new Promise<void>((bound) => resolver.bind(53, "127.0.0.1", bound));

  const cli = [process.execPath, `${repoRoot}/cli/src/main.ts`];
  const envOf = (id: string) => ({
    QUORATE_DIR: `${root}/${id}`,
    [binVariable]: bin,
    QUORATE_CACHE_DIR: cacheRoot(),
    XDG_CONFIG_HOME: `${root}/${id}.config`,
  });
  const services = new Map<string, Service>();
  const boot = (id: string, ...words: string[]): Service => {
    const service = new Service([...cli, "node", ...words], { ...process.env, ...envOf(id) });
    services.set(id, service);
    return service;
  };
  const stopAll = async (): Promise<void> => {
    for (const { child } of services.values()) {
      child.kill("SIGTERM");
    }
    await poll(() => [...services.values()].every(({ runs }) => !runs), {
      what: "the nodes to stop",
      ...limits,
    });
  };
  const limits = { timeoutMs: 100_000, intervalMs: 1_500 };
  t.teardown(async () => {
    await tellIfFailed(t, async () =>
      [...services].map(([id, { output }]) => `${id}:\n${output.slice(-6_000)}`).join("\n"),
    );
    await stopAll().finally(() => resolver.close());
    rmSync(root, { recursive: true, force: true });
  });
  const quorate = async (...words: string[]): Promise<string> => {
    const options = { env: envOf("n2"), okCodes: [0, 1, 3], timeoutMs: limits.timeoutMs };
    return (await run(process.execPath, [...cli.slice(1), ...words], options)).stdout.trim();
  };
  const whole = (isIt: (status: ClusterPicture) => boolean = () => true): Promise<ClusterPicture> => {
    let text = "";
    const look = async (): Promise<ClusterPicture | false> => {
      text = await quorate("status", "--json");
      const status: ClusterPicture | null = JSON.parse(text || "null");
      const good = status?.nodes?.filter(({ role, streaming }) => role === "leader" || streaming);
      return status?.ruleset?.cohort.length === 3 && good?.length === 3 && isIt(status) && status;
    };
    return poll(look, { what: "a whole cluster", ...limits, seen: () => text });
  };

  const place = (id: string): string[] => ["--address", `${id}.quorate.test`, "--port", String(portOf(id))];
  const [, ...tokens] = await boot("n1", "init", "--no-backup", ...place("n1")).says(
    /--token (\w+)\n.*--token (\w+)\n/,
  );
  for (const [at, id] of ["n2", "n3"].entries()) {
    const words = [`n1.quorate.test:${portOf("n1")}`, "--token", tokens[at] ?? "", "--id", id, ...place(id)];
    await boot(id, "join", ...words).says(/the sidecar runs/);
  }
  let status = await whole();
  const [, user = "", password = ""] = /\/\/(\w+):([^@]+)@/.exec(await quorate("url")) ?? [];
  let written = 0;
  const ask = (id: string, sql: string) =>
    withClient(
      {
        ...{ host: addresses.get(id), port: portOf(id), user, password, database: "app" },
        ...{ ssl: { rejectUnauthorized: false }, connectionTimeoutMillis: 10_000, query_timeout: 10_000 },
      },
      (client) => client.query(sql),
    );
  const writeThroughAll = async (): Promise<void> => {
    for (const id of ids) {
      let seen = "";
      const sql = `insert into marks values (${++written}) on conflict do nothing`;
      const write = () =>
        ask(id, sql).catch((error: unknown) => {
          seen = String(error);
        });
      await poll(write, { what: `a write through ${id}`, ...limits, seen: () => seen });
    }
  };
  await poll(() => ask("n1", "create table marks (id int primary key)").catch(() => false), {
    what: "a table",
    ...limits,
  });

  for (const trouble of ["fails", "hangs"] as const) {
    mode = trouble;
    const { term, nodes } = status;
    process.kill(nodes.find(({ role }) => role === "leader")?.pid ?? Number.NaN, "SIGKILL");
    await writeThroughAll();
    status = await whole((now) => now.term > term);
    t.pass(`all gateways write, and all nodes stream, after a failover while the resolver ${trouble}`);
  }

  await stopAll();
  for (const id of ids) {
    boot(id, "run");
  }
  await writeThroughAll();
  status = await whole(({ nodes }) =>
    nodes.some(({ checks }) =>
      checks?.some(({ name, state }) => name === "host_names" && state === "failed"),
    ),
  );
  t.match(
    await quorate("status"),
    /host_names: .*quorate\.test can't be resolved \(ETIMEOUT\), so the last known addresses are used/,
    "all nodes have started again while the resolver hangs, and status names it",
  );

  // Questions that hang would outlast the test, so these processes make way for new ones.
  await stopAll();
  mode = "answers";
  for (const id of ids) {
    boot(id, "run");
  }
  await writeThroughAll();
  const moved = (await whole()).leader ?? "";
  ip(`addr del ${addresses.get(moved)}/32 dev here`);
  // As after a move to another subnet, no route leads to the old address.
  ip(`route add unreachable ${addresses.get(moved)}/32`);
  ip("addr add 10.8.0.50/32 dev here");
  addresses.set(moved, "10.8.0.50");
  await writeThroughAll();
  await whole();
  await poll(
    async () => {
      await quorate("switchover", "--to", moved);
      return (await whole()).leader === moved;
    },
    { what: "the moved node to lead", ...limits },
  );
  await writeThroughAll();
  t.same(
    (await ask(moved, "select host(inet_server_addr())")).rows,
    [{ host: "10.8.0.50" }],
    "the moved node's own gateway logs in at the new address",
  );
  t.match(
    readFileSync(`${root}/n2/state/addresses.json`, "utf8"),
    '"10.8.0.50"',
    "a new address is followed",
  );
  t.same((await ask("n1", "select count(*)::int from marks")).rows, [{ count: written }]);
});
