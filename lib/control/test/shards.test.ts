import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import { shardSettings } from "@quorate/config/postgres-settings.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { absentStatus, leaderStatus, statusOf } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import { test } from "tap";
import { asLocal } from "../src/deployment/deployment.ts";
import { findCluster, findWhole } from "../src/deployment/target.ts";
import { withSteps } from "../src/jobs/steps.ts";
import { purge } from "../src/providers/local/down.ts";
import { openWhole, paths, shardsOf, writeCluster } from "../src/providers/local/files.ts";
import { planNode } from "../src/providers/local/membership.ts";
import { allPorts, contradiction, parseShardCount, planCluster } from "../src/providers/local/plan.ts";
import { planShards } from "../src/providers/local/plan-shards.ts";
import { introduce, writeShards } from "../src/providers/local/shard-files.ts";
import { unfinishedJoin } from "../src/providers/local/supply.ts";
import { dropDatabases } from "../src/shards/copy-accounts.ts";
import { hasMissedBackups } from "../src/shards/join.ts";
import { formatShards, shardsStatus } from "../src/shards/view.ts";
import { formatPicture, pictureOf } from "../src/status/cluster-status.ts";

test("shards share no port and no name, and home has the only gateway", async (t) => {
  for (const nodes of [1, 3, 9, 20]) {
    const plans = planShards({ shards: 64, nodes }, "/bin");
    const ports = plans.flatMap(allPorts).map(({ port }) => port);
    const ids = plans
      .flatMap((plan) => [...plan.nodes, ...plan.orchestrators, ...plan.gateways])
      .map(({ id }) => id);
    t.same([new Set(ports).size, new Set(ids).size], [ports.length, ids.length]);
    t.same(
      plans.flatMap(({ gateways }) => gateways),
      plans[0]?.gateways,
    );
  }
  t.throws(() => planShards({ shards: 64, basePort: 65_000 }, "/bin"), /lower --base-port/);
  t.throws(() => parseShardCount("1"), /from 2 to 64/);
  t.same(shardSettings({ max_connections: "300" }), {
    max_prepared_transactions: 600,
    max_connections: "300",
  });
});

test("the files of three shards, and which of them a command is for", async (t) => {
  const root = mkdtempSync(path.join(tmpdir(), "quorate-"));
  t.teardown(() => rmSync(root, { recursive: true, force: true }));
  chmodSync(root, 0o755);
  const dir = path.join(root, "many");
  const home = writeShards({ dir, shards: 3, nodes: 2 }, "/bin");
  const shards = shardsOf(home);
  introduce(shards);
  for (const secret of ["app.password", "gateway.password", "api.token"]) {
    const values = shards.map((each) => readFileSync(path.join(paths.secrets(each.dir), secret), "utf8"));
    t.equal(new Set(values).size, 1, secret);
  }
  const s2 = asLocal(await findCluster({ dir, shard: "s2" }));
  const resumed = {
    isResumed: true,
    check: () => undefined,
    commit: async () => undefined,
    recall: () => "s2n2",
  };
  t.equal(unfinishedJoin(s2), undefined);
  t.equal(
    withSteps(resumed, () => unfinishedJoin(s2))?.id,
    "s2n2",
    "a job's next runner adds no second node",
  );
  t.match(loadSidecarConfig(paths.sidecarConfig(s2.dir, "s2n1")), {
    cluster: "s2",
    gateway: {},
    shards: [{ name: "s1", sidecars: [{ id: "s1n1" }, { id: "s1n2" }] }, { name: "s3" }],
  });
  const gateway = gatewayConfigSchema.parse(JSON.parse(readFileSync(paths.gatewayConfig(dir, "g1"), "utf8")));
  t.same(
    gateway.shards?.map(({ name, sidecars }) => [name, sidecars.length]),
    [
      ["s2", 2],
      ["s3", 2],
    ],
  );
  t.equal(planNode(s2, {}).id, "s2n3");
  t.throws(() => planNode(s2, { id: "s1n1" }), /begin with s2n/);
  t.match(contradiction(home.file, { shards: 4 }), /it has 3 shards/);

  await t.rejects(findCluster({ dir }), /add --shard with one of s1, s2, s3/);
  await t.rejects(findCluster({ dir, shard: "s9" }), /no shard "s9"/);
  await t.rejects(findWhole({ dir, shard: "s2" }), /for all shards/);
  t.equal((await findWhole({ dir: s2.dir })).dir, dir, "a shard's directory leads to all");
  t.throws(() => openWhole(s2.dir), /only the shard s2/);
  purge(dir);
  t.notOk(existsSync(dir));

  const plain = writeCluster(path.join(root, "one"), planCluster({ cluster: "main", binDir: "/bin" }));
  t.equal((await findCluster({ dir: plain.dir })).dir, plain.dir, "control");
  await t.rejects(findCluster({ dir: plain.dir, shard: "s1" }), /this cluster has none/);
  t.ok(await findCluster({ dir: plain.dir, shard: plain.file.cluster }), "but it may be named");
  t.match(contradiction(plain.file, { shards: 2 }), /it has no shards/);
});

test("the page of all shards names what is wrong", async (t) => {
  const silent = (shard: string) =>
    pictureOf(shard, [{ id: `${shard}n1`, zone: "a", host: "h", port: 1, status: undefined }]);
  const doubt = { name: "quorate:x", database: "app", ageMs: 12_345, why: "no leader of s2 answers for it" };
  const shards = [
    { picture: { ...silent("s1"), leader: "s1n1" }, inDoubt: [doubt], warnings: [] },
    { picture: silent("s2"), inDoubt: null, warnings: [] },
  ];
  const page = formatShards(shards);
  t.match(page, "1 WITHOUT A KNOWN LEADER");
  t.match(page, /^s2 .* \? +NO NODE ANSWERS$/m);
  t.match(page, "s1, app, for 12 s: no leader of s2 answers for it\n    quorate:x");
  t.match(shardsStatus(shards), {
    home: "s1",
    shards: [{ inDoubt: [doubt] }, { cluster: "s2", inDoubt: null }],
  });

  const at = "2026-12-26T05:00:00.000Z";
  const pageWith = (completeUntil: string, ageSeconds: number, problem: string | null): string => {
    const restorePoint = { newest: { name: "shards-1", at }, completeUntil, ageSeconds, problem };
    return formatShards(
      [{ picture: silent("s1"), inDoubt: [], warnings: [], restorePoint }],
      Date.parse(at) + 3_600_000,
    );
  };
  const idle = pageWith("2026-12-26T05:59:30.000Z", 30, null);
  t.match(idle, "restorable: all shards together, until 2026-12-26 05:59:30 UTC (30 s ago)");
  t.match(idle, "newest restore point: shards-1, 60 min ago");
  t.notMatch(idle, "restore_point_old");
  t.match(pageWith(at, 3_600, "s2 has no leader"), /waits: s2 has no leader\nALARM restore_point_old/);
});

test("status says why a shard has no leader, and what an interrupted start needs", async (t) => {
  const picture = (status: NodeStatus | undefined, remote?: true) =>
    pictureOf("s2", [{ id: "s2n1", zone: "a", host: "h", port: 1, status }], remote);
  const page = (...seen: Parameters<typeof picture>) =>
    formatShards([{ picture: picture(...seen), inDoubt: null, warnings: [] }]);
  for (const status of [undefined, absentStatus("s2n1"), statusOf("s2n1")]) {
    t.match(page(status), /^s2: .*"quorate up"/m);
    t.match(formatPicture(picture(status)), '"quorate up"');
    t.notMatch(page(status, true), "quorate up");
  }
  t.notMatch(page(leaderStatus("s2n1")), "quorate up");
  t.match(page(statusOf("s2n1", { state: "starting" })), "s2: No leader yet: s2n1 is still recovering");
});

test("a runner that has been replaced drops no database of a new shard", async (t) => {
  const dropped = async (check: () => void): Promise<string[]> => {
    const sent: unknown[] = [];
    const query = async (sql: unknown) => {
      sent.push(sql);
      return { rows: [["app"]] };
    };
    const steps = { isResumed: false, check, commit: async () => undefined, recall: () => undefined };
    await withSteps(steps, () => dropDatabases({ query } as never, () => false)).catch(() => undefined);
    return sent.map(String).filter((sql) => sql.startsWith("drop"));
  };
  t.same(await dropped(() => undefined), ['drop database "app" with (force)']);
  const replaced = (): never => {
    throw new Error("replaced");
  };
  t.same(await dropped(replaced), []);
});

test("a shard that was founded before home's backups moved", async (t) => {
  const at = (place: string) => ({
    ...emptyRecord,
    backup: { sealed: "", settings: { repository: { type: "posix", path: place } } },
  });
  const home = { ...at("/new"), shards: { names: ["main", "s2"], adding: [] } };
  t.ok(hasMissedBackups(home, "s3", at("/old")));
  t.ok(hasMissedBackups(home, "s3", emptyRecord));
  t.notOk(hasMissedBackups(home, "s3", at("/new")));
  t.notOk(hasMissedBackups(home, "s2", at("/old")), "members have been told");
});
