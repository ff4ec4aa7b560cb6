import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir, totalmem } from "node:os";
import path from "node:path";
import { limitNames } from "@quorate/backup/control-file.ts";
import { hugePageLimitBytes, measureMachine } from "@quorate/common";
import { checkLocale, createDatabaseLocale, initdbLocale } from "@quorate/config/locale.ts";
import { ignoredLimits } from "@quorate/config/postgres-settings.ts";
import { sidecarConfigSchema } from "@quorate/config/sidecar-config.ts";
import {
  type Budget,
  budgetIn,
  computeSettings,
  computeShareOf,
  diskSettings,
  diskShareOf,
  gatewayWorkersFor,
  hugePageSettings,
  type Neighbours,
} from "@quorate/config/sizing.ts";
import type { NodeStatus } from "@quorate/proto";
import t, { type Test } from "tap";
import {
  limitsAmong,
  limitsBelowInitdb,
  limitsForStart,
  loweredLog,
  raisedToMinimum,
  settingsIn,
  usableLimits,
  whyTooLow,
} from "../../src/tuning/limits.ts";
import { neighboursOf } from "../../src/tuning/neighbours.ts";
import { RestartTurns } from "../../src/tuning/restart-turns.ts";

const GB = 2 ** 30;

function tree(test: Test, files: Record<string, string>): string {
  const root = mkdtempSync(path.join(tmpdir(), "tuning-"));
  test.teardown(() => rmSync(root, { recursive: true }));
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(path.dirname(path.join(root, name)), { recursive: true });
    writeFileSync(path.join(root, name), text);
  }
  return root;
}

t.test("huge pages are off where a container may use none", async (test) => {
  const setting = (files: Record<string, string>, isPod = false) =>
    hugePageSettings(hugePageLimitBytes(tree(test, files)), isPod)["huge_pages"]?.value;
  const v2 = (limit: string) => ({ "proc/self/cgroup": "0::/\n", "sys/fs/cgroup/hugetlb.2MB.max": limit });
  const v1 = (limit: string) => ({
    "proc/self/cgroup": "3:hugetlb:/pod\n",
    "proc/meminfo": "Hugepagesize:    1048576 kB\n",
    "sys/fs/cgroup/hugetlb/hugetlb.1GB.limit_in_bytes": limit,
  });
  test.same([setting(v2("0")), setting(v1("0"))], ["off", "off"]);
  for (const unlimited of [v2("max"), v1("9223372036854771712"), {}]) {
    test.same([setting(unlimited), setting(unlimited, true)], [undefined, "off"]);
  }
  test.equal(setting(v2("1073741824"), true), undefined, "a pod that has asked for some");
});

t.test("cgroups limit the machine, also those above ours", async (test) => {
  const measure = (files: Record<string, string>) => measureMachine(tree(test, files));
  const v2 = {
    "proc/self/cgroup": "0::/a.slice/b.service\n",
    "proc/meminfo": "MemAvailable:     1024 kB\n",
    "sys/fs/cgroup/a.slice/memory.max": "300000000\n",
    "sys/fs/cgroup/a.slice/cpu.max": "50000 100000\n",
    "sys/fs/cgroup/a.slice/b.service/memory.max": "max\n",
    "sys/fs/cgroup/a.slice/b.service/cpu.max": "max 100000\n",
  };
  test.same(measure(v2), { memoryBytes: 3e8, availableBytes: 2 ** 20, cores: 1 });
  const v1 = {
    "proc/self/cgroup": "4:memory:/docker/abc\n2:cpu,cpuacct:/docker/abc\n0::/\n",
    "sys/fs/cgroup/memory/memory.limit_in_bytes": "200000000\n",
    "sys/fs/cgroup/cpu/cpu.cfs_quota_us": "100000\n",
    "sys/fs/cgroup/cpu/cpu.cfs_period_us": "100000\n",
  };
  test.same(measure(v1), { memoryBytes: 2e8, availableBytes: 2e8, cores: 1 });
  test.equal(
    measure({ "proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.high": "100000000" }).memoryBytes,
    1e8,
  );
  test.equal(measure({}).memoryBytes, totalmem());
});

function sizes(
  facts: Partial<Neighbours> & { budget?: Budget; available?: number; disk?: number; free?: number },
) {
  const { budget = {}, available = 60, disk = 1_100, free = disk } = facts;
  const neighbours = { nodes: 1, isTenant: false, isDoubled: false, ...facts };
  const share = computeShareOf(
    { memoryBytes: 64.25 * GB, availableBytes: available * GB, cores: 32 },
    neighbours,
    budget,
  );
  const all = {
    ...computeSettings(share, neighbours.isTenant),
    ...diskSettings(
      diskShareOf({ totalBytes: disk * GB, freeBytes: free * GB }, neighbours, budget),
      neighbours.isTenant,
    ),
  };
  return {
    ...Object.fromEntries(Object.entries(all).map(([name, { value }]) => [name, value])),
    workers: gatewayWorkersFor(share),
  };
}

t.test("sizes follow the node's share", async (test) => {
  test.has(sizes({}), {
    shared_buffers: "16GB",
    max_wal_size: "16GB",
    max_slot_wal_keep_size: "128GB",
    workers: 4,
  });
  test.same(
    Object.keys(sizes({})).filter((name) => limitNames.includes(name)),
    [],
    "machines may differ",
  );
  test.has(sizes({ nodes: 6 }), { shared_buffers: "2672MB", max_wal_size: "4GB", workers: 1 });
  test.has(sizes({ isDoubled: true }), { shared_buffers: "8160MB" });
  test.has(sizes({ available: 2 }), { shared_buffers: "960MB" }, "other programs have the memory");
  const usual = { max_wal_size: "1GB", wal_keep_size: "1GB", max_slot_wal_keep_size: "4GB" };
  test.has(sizes({ free: 20 }), usual, "a full disk gets no more WAL");
  test.has(sizes({ disk: 2 }), { max_wal_size: "256MB", max_slot_wal_keep_size: "1GB" });
  const budget = budgetIn({
    QUORATE_NODE_MEMORY: "256MB",
    QUORATE_NODE_CORES: "1",
    QUORATE_NODE_DISK: "8GB",
  });
  for (const nodes of [1, 12]) {
    test.same(sizes({ budget, nodes, disk: 30 }), { shared_buffers: "64MB", ...usual, workers: 1 });
  }
  const tenant = {
    shared_buffers: "16MB",
    max_wal_size: "256MB",
    wal_keep_size: "64MB",
    min_wal_size: "32MB",
  };
  test.has(sizes({ nodes: 300, isTenant: true }), tenant);
  test.has(sizes({ nodes: 4, isTenant: true, budget }), tenant);
  test.has(sizes({ nodes: 30, isTenant: true }), { shared_buffers: "480MB" });
  for (const text of ["lots", "4096", "-1GB"]) {
    test.throws(() => budgetIn({ QUORATE_NODE_MEMORY: text }), /QUORATE_NODE_MEMORY is .* like 4GB/);
  }
});

t.test("who shares the machine", async (test) => {
  const at = (dir: string, more: object = {}) =>
    sidecarConfigSchema.parse({
      cluster: "s1",
      node: { id: "n1" },
      dir,
      ports: { postgres: 1, grpc: 2, http: 3 },
      postgres: { binDir: "/bin" },
      replication: { passwordFile: "/r" },
      app: { passwordFile: "/a" },
      ...more,
    });
  const recorded = [{ host: "127.0.0.1" }, { host: "localhost" }, { host: "192.0.2.1" }];
  const shards = [{ name: "s2", sidecars: [{ id: "n4", host: "127.0.0.1", grpcPort: 5 }] }];
  const root = tree(test, { "twin.json": "" });
  test.same(neighboursOf(at(root, { shards }), recorded), { nodes: 3, isTenant: false, isDoubled: true });
  test.has(neighboursOf(at(`${root}/twin`, { isTwin: true }), []), { nodes: 1, isDoubled: true });
  const hosts = ["127.0.0.1", "127.0.0.2", "192.0.2.1"].map((address, n) => ({
    id: `h${n}`,
    zone: "a",
    address,
    port: 7,
    slots: 50,
  }));
  const host = tree(test, {
    "host.json": JSON.stringify({ id: "h0", hosts, keeper: [{ host: "h0", slot: 0 }] }),
  });
  test.has(neighboursOf(at(`${host}/nodes/t1`), []), { nodes: 100, isTenant: true });
});

const limits = (connections: number, locks: number, senders = 20) => ({
  max_connections: connections,
  max_locks_per_transaction: locks,
  max_wal_senders: senders,
});

t.test("the limits of a start", async (test) => {
  const conf =
    "#max_wal_senders = 3\nMax_Connections = '1e2' # x\nmax_wal_senders 010\nmax_worker_processes = many\n";
  test.same(limitsAmong(settingsIn(conf)), { max_connections: 100, max_wal_senders: 8 });
  test.same(usableLimits({ max_connections: "60", max_wal_senders: "0" }), { max_connections: 60 });
  const wanted = limits(100, 64);
  test.same(limitsForStart({ wanted, logged: limits(200, 10) }), limits(200, 64));
  test.same(limitsForStart({ wanted, logged: wanted, previous: limits(200, 64) }), wanted);
  test.same(
    limitsForStart({ wanted, logged: limits(100, 128), previous: limits(200, 64) }),
    limits(200, 128),
    "two records in the log don't undo each other",
  );
  const lastExit = "exit code 1: out of shared memory";
  test.same(limitsForStart({ wanted, logged: wanted, previous: wanted, lastExit }), limits(100, 128));
  test.same(loweredLog({ wanted, logged: limits(200, 128) }, ["max_connections"]), limits(100, 128, 19));
  const needs = { nodes: 3, reservedConnections: 13, preparedTransactions: 2, isShard: false };
  const why = (name: string, value: number, isShard = false) =>
    whyTooLow(name, { ...wanted, [name]: value }, { ...needs, isShard });
  test.match(why("max_wal_senders", 2), /at least 6/);
  test.match(why("max_prepared_transactions", 1), /at least 2/);
  test.match(why("max_prepared_transactions", 50, true), /at least 100/);
  test.equal(why("max_prepared_transactions", 2), undefined);
});

t.test(
  "a new cluster takes low limits only if it can work with them, and warns of the others",
  async (test) => {
    const logged = { max_connections: 100, max_wal_senders: 10, max_worker_processes: 8 };
    const outcome = (settings: Record<string, string>) => [
      limitsBelowInitdb(logged, settings, 10),
      [...ignoredLimits(settings).keys()],
    ];
    test.same(outcome({}), [[], []]);
    test.same(outcome({ max_connections: "15" }), [["max_connections=15"], []]);
    test.same(outcome({ max_connections: "14" }), [[], ["max_connections"]]);
    test.same(
      outcome({ max_connections: "20", reserved_connections: "20" }),
      [[], ["max_connections"]],
      "PostgreSQL wouldn't start",
    );
    test.same(outcome({ max_wal_senders: "4" }), [[], ["max_wal_senders"]], "two nodes are yet to be copied");
    test.same(outcome({ max_wal_senders: "6" }), [["max_wal_senders=6"], []]);
    test.match(ignoredLimits({ max_connections: 10 }).get("max_connections"), /starts with 100.*at least 15/);
  },
);

t.test("a restored cluster doesn't take a limit that its original ignored", async (test) => {
  test.same(raisedToMinimum({ max_connections: "3", max_wal_senders: "0" }, 10), {
    max_connections: 15,
    max_wal_senders: 4,
  });
  test.same(raisedToMinimum({ max_connections: "40", max_worker_processes: "many" }, 90), {});
  test.same(raisedToMinimum({ max_connections: "8" }, 0), {}, "cluster set allows that");
});

t.test("followers restart in turn", async (test) => {
  const cohort = ["n1", "n2", "n3"].map((id) => ({ id, properties: { grpc: "h:1", postgres: "h:2" } }));
  const leader = (pids: Record<string, number>) =>
    ({
      node: "n1",
      rule: "2(n1,n2,n3)",
      ruleset: { text: JSON.stringify({ cohort }) },
      followers: Object.entries(pids).map(([node, pid]) => ({
        node,
        pid,
        member: true,
        ignored: null,
        flushedLsn: 1n,
        replyAgeMs: 0,
      })),
    }) as unknown as NodeStatus;
  const turns = new RestartTurns();
  test.notOk(turns.take(leader({ n2: 2 }), "n2", false, 0), "commits need it while n3 is away");
  test.ok(turns.take(leader({ n2: 2, n3: 3 }), "n2", false, 0));
  test.notOk(turns.take(leader({ n2: 2, n3: 3 }), "n3", true, 1), "n2 is about to stop");
  test.notOk(turns.take(leader({ n3: 3 }), "n3", true, 2));
  test.ok(turns.take(leader({ n2: 4, n3: 3 }), "n3", false, 3));
  test.ok(turns.take(leader({ n2: 4 }), "n2", true, 200_000), "n3 didn't come back");
});

t.test("locales", async (test) => {
  test.match(initdbLocale().join(" "), /--lc-ctype=C.UTF-8 --locale-provider=builtin/);
  test.match(createDatabaseLocale("icu:de-DE"), /icu_locale 'de-DE'/);
  await checkLocale("C.utf8");
  await checkLocale("icu:und-u-kn");
  await test.rejects(checkLocale("tlh_QO.UTF-8"), /lacks the locale tlh_QO.UTF-8/);
  await test.rejects(checkLocale("icu:zz-ZZ"), /ICU doesn't know/);
  for (const name of ["en_US", "de_DE.ISO-8859-1", "", "C'; select", "../x.UTF-8"]) {
    await test.rejects(checkLocale(name), /not the name of a locale/);
  }
});
