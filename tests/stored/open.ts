/** This release opens the stopped clusters of one format, and restores their backups. */
import path from "node:path";
import { poll, readJsonFile } from "@quorate/common";
import { cacheRoot, withLock } from "@quorate/config/programs/cache.ts";
import { isPortFree } from "@quorate/control/providers/local/processes.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { tellIfFailed } from "@quorate/lab/told.ts";
import t, { type Test } from "tap";
import { basePortOf, nameOf, portsEach, type Rows, rowsFile, type Stored } from "./archive.ts";
import { checkRows, checkWrites, column, limits } from "./contents.ts";
import { unpack } from "./unpack.ts";

async function command(dir: string, ...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await quorate(...words, "--dir", dir);
  if (code !== 0) {
    throw new Error(`quorate ${words.join(" ")} failed:\n${stdout}${stderr}`);
  }
  return stdout;
}

const shardsIn = (dir: string, { isSharded }: Stored): TestCluster[] =>
  [dir, ...(isSharded ? [path.join(dir, "shards/s2")] : [])].map((each) => TestCluster.at(each, 0));

const onLeader = async (shard: TestCluster, sql: string): Promise<string[]> =>
  withClient(
    { ...shard.superuser(await shard.leader()), options: "-c quorate_sharding.one_shard=on" },
    (client) => column(client, sql),
  );

/** Returns the URL for applications, once the extensions' SQL is up to date. */
async function start(dir: string, stored: Stored): Promise<string> {
  const { url } = JSON.parse(await command(dir, "up", "--detach", "--json"));
  const outdated = "select name from pg_available_extensions where installed_version <> default_version";
  for (const shard of shardsIn(dir, stored)) {
    await poll(async () => (await onLeader(shard, outdated)).length === 0, { what: "the update", ...limits });
  }
  return url;
}

async function restore(test: Test, dir: string, stored: Stored): Promise<void> {
  const copy = await ShardedCluster.prepare(test, { shards: stored.isSharded ? 2 : 1 });
  await command(dir, "restore", "latest", "--into", copy.dir, "--nodes=1", `--base-port=${copy.basePort}`);
  const url = await start(copy.dir, stored);
  await checkRows(test, url, readJsonFile<Rows>(path.join(dir, rowsFile)));
  await checkWrites(test, url, stored);
}

async function open(test: Test, dir: string, stored: Stored): Promise<void> {
  const shards = shardsIn(dir, stored);
  const [home, second] = shards as [TestCluster, TestCluster?];
  const directories = (): string[] =>
    shards.flatMap((shard) => shard.ids.map((id) => shard.dataIdentity(id)));
  const before = directories();
  test.teardown(async () => {
    await tellIfFailed(test, () => home.story());
    await quorate("down", "--dir", dir);
    for (const shard of shards.toReversed()) {
      await shard.clean({ isDown: true });
    }
  });
  const url = await start(dir, stored);
  await checkRows(test, url, readJsonFile<Rows>(path.join(dir, rowsFile)));
  test.same(await onLeader(home, "show work_mem"), ["9MB"], "the cluster's settings");
  if (second === undefined) {
    await home.waitUntilWhole(limits.timeoutMs);
    test.match(await command(dir, "events"), /switchover/, "the audit trail");
  } else {
    const changes = await onLeader(
      second,
      "select data from pg_logical_slot_peek_changes('consumer', null, null)",
    );
    test.match(
      changes.join("\n"),
      /projects: UPDATE: tenant_id\[bigint\]:2 .*'later'/,
      "a slot keeps its changes",
    );
  }
  await checkWrites(test, url, stored);
  test.same(directories(), before, "no node needed a new copy");
  // After a long stop the cluster makes a backup by itself, and refuses another one meanwhile.
  const backUp = async (): Promise<boolean> => (await quorate("backup", "now", "--dir", dir)).code === 0;
  await poll(backUp, { what: "a backup into the old repository", ...limits });
}

export function testFormat(format: number): void {
  // The first release had no shards.
  const clusters = [false, ...(format > 1 ? [true] : [])].map((isSharded) => ({ format, isSharded }));
  t.test(`format ${format}`, async (test) => {
    const root = await unpack(test, format, clusters);
    for (const stored of clusters) {
      const dir = path.join(root, nameOf(stored));
      // Another run of this test needs the same ports.
      await withLock(path.join(cacheRoot(), "locks", `stored-${nameOf(stored)}`), async () => {
        for (let port = basePortOf(stored); port < basePortOf(stored) + portsEach; port++) {
          if (!(await isPortFree("127.0.0.1", port))) {
            throw new Error(`${nameOf(stored)} needs port ${port}, which another program uses`);
          }
        }
        // The backup comes first, because the running cluster would add to it, and would let it expire.
        await test.test(`the backup of ${nameOf(stored)}`, (sub) => restore(sub, dir, stored));
        await test.test(`the stopped cluster ${nameOf(stored)}`, (sub) => open(sub, dir, stored));
      });
    }
  });
}
