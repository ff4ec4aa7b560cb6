// needs: postgres, other-majors, strace
// timeout: 60 minutes
/** A real fleet, through its commands and its gateway. */
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { guardedGet, livePid, sendSignal } from "@quorate/common";
import type { Described } from "@quorate/fleet/databases.ts";
import t from "tap";
import { hosts, query, testFleet, until } from "./lib.ts";

await using fleet = testFleet(t);
const { run, up, net, paths, postmaster, endedAt, listed } = fleet;
const identity = async (database: Described) =>
  String(await query(database, "select system_identifier from pg_control_system()"));
const rows = (database: Described) => query(database, "select i from t order by i");
const onDisk = () => new Set(hosts.flatMap((host) => readdirSync(paths(host).node(""))));

t.ok((await endedAt(2, up)) && (await endedAt(6, up)), "up is interrupted twice");
await run(up);
const shop = await run("fleet create shop --idle 0");
await query(shop, "create table t (i int); insert into t values (1)");

await t.test("a spare of a template has its rows, but its own identity and secrets", async (test) => {
  const recipe = "--template shop --idle 0";
  await run(`fleet spares 1 ${recipe}`);
  const spare = (await listed()).find(({ name }) => name === null);
  const startMs = performance.now();
  const blog = await run(`fleet create blog ${recipe}`);
  test.same(await rows(blog), [1]);
  test.comment(`from the command's start to the first answer: ${Math.round(performance.now() - startMs)} ms`);
  test.equal(blog.cluster, spare?.cluster);
  test.not(await identity(blog), await identity(shop));
  await test.rejects(query({ url: shop.url.replace("/shop?", "/blog?") }, "select"), /password/);
  await test.rejects(run("fleet create blog"), /made with other options/);
  await run("fleet limit blog --clients 0");
  await until("the limit", () =>
    rows(blog).then(
      () => false,
      ({ code }) => code === "53300",
    ),
  );
  await run("fleet drop blog --yes");
  test.notOk(onDisk().has(blog.cluster));
  await test.rejects(rows(blog));
});

await t.test("branches: of now, and of an earlier moment", async (test) => {
  const hasBackup = (host: string) =>
    /"row":"backup".*"ok":true/.test(
      readFileSync(path.join(paths(host).node(shop.cluster), "state/events.jsonl"), {
        encoding: "utf8",
        flag: "a+",
      }),
    );
  await until("the first backup", () => hosts.some(hasBackup));
  await query(shop, "insert into t values (2)");
  const now = await run("branch shop");
  const moment = new Date().toISOString();
  await query(shop, "insert into t values (3)");
  await query(now, "insert into t values (4)");
  const then = await run("branch shop then --at", [moment]);
  test.same(await Promise.all([shop, now, then].map(rows)), [
    [1, 2, 3],
    [1, 2, 4],
    [1, 2],
  ]);
  await test.rejects(run("branch shop never --at yesterday"), /backup/);
  await run("fleet drop then --yes");
  await run("fleet drop shop-branch --yes");
  test.same(onDisk(), new Set(["fleet", shop.cluster]));
});

await t.test(
  "the shared sidecar is killed, and one node can't be served: every Postgres continues",
  async (test) => {
    const before = await until("all nodes to run", () => {
      const pids = hosts.map((host) => postmaster(host, shop));
      return !pids.includes(undefined) && pids;
    });
    const served = (cluster: string) => livePid(path.join(paths("h1").node(cluster), "sidecar.pid"));
    const promise = path.join(paths("h1").node(shop.cluster), "state/promise.json");
    const [kept, old] = [readFileSync(promise), served("fleet") ?? 0];
    writeFileSync(promise, "damaged");
    sendSignal(old, "SIGKILL");
    const next = await until("the next process", () => served("fleet") !== old && served("fleet"));
    await until("its complaint", () =>
      readFileSync(paths("h1").log("sidecars"), "utf8").includes("is damaged"),
    );
    writeFileSync(promise, kept);
    const log = path.join(paths("h1").node(shop.cluster), "log/sidecar.log");
    await until("the mended node", () => readFileSync(log, "utf8").includes("adopted a running Postgres"));
    test.equal(served(shop.cluster), next);
    test.same(
      hosts.map((host) => postmaster(host, shop)),
      before,
    );
  },
);

await t.test("a host's certificate gives no orders", async (test) => {
  const asked = { host: `${net}.1`, port: 7003, path: "/remove", tls: paths("h2").tls, timeoutMs: 30_000 };
  test.equal((await guardedGet(asked)).code, 403);
});

await t.test("create and drop are interrupted at each step, and leave nothing behind", async (test) => {
  const [create, drop] = ["fleet create x --nodes 1", "fleet drop x --yes"];
  for (let step = 1; step <= 4; step++) {
    test.ok(await endedAt(step, create), `create, step ${step}`);
    test.ok(await endedAt(1 + (step % 2), drop));
    await run(drop);
  }
  test.ok(await endedAt(2, create));
  const made = await run(create);
  test.same(await query(made, "select 1"), [1]);
  test.same(onDisk(), new Set(["fleet", shop.cluster, made.cluster]));
  test.same(
    (await listed()).map(({ name }) => name),
    ["shop", "x"],
  );
});

await t.test("down, and up with one more host, which gets the next node", async (test) => {
  await run("fleet down");
  test.same(
    hosts.flatMap((host) => postmaster(host, shop) ?? []),
    [],
  );
  await run(`fleet up --host h4=${net}.4/a`);
  const late = await run("fleet create late --nodes 1");
  test.same(late.seats, [{ host: "h4", slot: 0 }]);
  test.same([await query(late, "select 1"), (await rows(shop))[0]], [[1], 1]);
});
