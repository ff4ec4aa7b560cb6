// needs: postgres, other-majors, strace
// timeout: 60 minutes
/** What a fleet needs over the years. */
import { readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import path from "node:path";
import { certify, guardedGet, livePid, sendSignal, sleep, waitForExit } from "@quorate/common";
import type { Described } from "@quorate/fleet/databases.ts";
import t from "tap";
import { clientOf, hosts, query, testFleet, until } from "./lib.ts";

await using fleet = testFleet(t);
const { run, up, net, dir, paths, postmaster, endedAt, listed } = fleet;
type Status = {
  leader: string;
  ruleset: { cohort: string[] };
  nodes: { id: string; role: string; streaming: boolean; counts: boolean }[];
};
const status = (name: string) => run<Status>(`status --tenant ${name}`);
const cohorts = async (...names: string[]) =>
  new Set(await Promise.all(names.map(async (name) => String((await status(name)).ruleset.cohort))));
const rows = (database: Described) => query(database, "select i from t order by i");
const spares = async () => (await listed()).filter(({ name }) => name === null).map(({ cluster }) => cluster);
const hasBackup = (name: string) =>
  until(`a backup of ${name}`, async () => (await run<unknown[]>(`backup list --tenant ${name}`)).length > 0);

/** Its leaders don't hand over. */
async function switchOff(host: string): Promise<void> {
  const pid = Number(readFileSync(paths(host).pidFile("agent"), "utf8"));
  sendSignal(pid, "SIGUSR2");
  await waitForExit(pid, { timeoutMs: 150_000 });
}

/** One client keeps its connection, and one connects for each row. Returns their errors, and how many rows are missing. */
async function underLoad(work: () => Promise<unknown>) {
  await query(shop, "truncate load");
  const [client, done] = [clientOf(shop), new AbortController()];
  await client.connect();
  const errors = new Set<string>();
  let written = 0;
  const sql = "insert into load default values";
  const writers = [() => client.query(sql), () => query(shop, sql)].map(async (write) => {
    while (!done.signal.aborted) {
      await write().then(
        () => written++,
        (error) => errors.add(String(error)),
      );
      await sleep(200);
    }
  });
  await work().finally(async () => {
    done.abort();
    await Promise.all(writers);
    await client.end();
  });
  t.comment(`${written} commits meanwhile`);
  return { errors: [...errors], missing: written - Number(await query(shop, "select count(*) from load")) };
}

await run(up);
const shop = await run("fleet create shop --idle 0");
const nap = await run("fleet create nap");
await query(shop, "create table t as select 1 as i; create table load ()");
await query(nap, "create table t as select 7 as i");

await t.test("tend finishes a tenant's job whose command is gone", async (test) => {
  test.ok(await endedAt(1, "cluster set temp_buffers=9MB --tenant shop"));
  const job = async () => (await run<{ jobs: { state: string }[] }>("job list --tenant shop")).jobs[0];
  await until("its lease to run out", async () => (await job())?.state === "interrupted");
  await run("fleet tend");
  test.match(await job(), { state: "done", attempts: 1 });
  test.same(readdirSync(path.join(dir, "jobs")), []);
});

await t.test(
  "the commands for a single cluster reach a tenant, and the fleet's own cluster",
  async (test) => {
    for (const name of ["shop", "fleet"]) {
      const { leader } = await status(name);
      await hasBackup(name);
      await run(`switchover --tenant ${name}`);
      test.not((await status(name)).leader, leader);
    }
    await run("cluster set work_mem=7MB --tenant shop");
    test.same([await query(shop, "show work_mem"), await query(nap, "show work_mem")], [["7MB"], ["4MB"]]);
    test.match(await run("backup now --tenant shop"), { ok: true });
    test.match(await run("backup verify --tenant shop"), { ok: true });
    test.match(await run("explain --tenant shop"), [{ decisions: [{ row: String }] }]);
    await test.rejects(run("node remove h1 --tenant shop"), /fleet drain/);
    await test.rejects(run("status --tenant nobody"), /no database nobody/);
  },
);

await t.test("url, suspend, show, resume", async (test) => {
  test.equal((await run("fleet url nap")).url, nap.url);
  test.match((await run("fleet url nap --all")).url, `@${net}.1:7000,${net}.2:7000,${net}.3:7000/nap?`);
  await hasBackup("nap");
  await run("fleet suspend nap");
  test.match(await run("fleet show nap"), { nodes: hosts.map(() => ({ role: "suspended" })) });
  test.match(await listed(), [{ suspended: true }, { suspended: false }]);
  await run("fleet resume nap");
  test.match(await listed(), [{ suspended: false }, { suspended: false }]);
  test.type((await status("nap")).leader, "string");
});

await t.test("tend refills spares, replaces stale ones, and removes what is half made", async (test) => {
  const recipe = "--template shop --nodes 1";
  await run(`fleet spares 1 ${recipe}`);
  const first = await spares();
  await query(shop, "analyze t");
  test.ok(await endedAt(2, "fleet create half --nodes 1"));
  await run("fleet tend");
  test.same(await spares(), first, "the contents are the same, so it stays");
  test.same(
    (await listed()).map(({ name }) => name),
    ["nap", "shop", null],
  );
  await query(shop, "insert into t values (2)");
  await run("fleet tend");
  const [second] = await spares();
  const blog = await run(`fleet create blog ${recipe}`);
  test.same([blog.cluster, await rows(blog)], [second, [1, 2]]);
  await run("fleet tend");
  test.equal((await spares()).length, 1);
  await run(`fleet spares 0 ${recipe}`);
  await run("fleet drop blog --yes");
});

await t.test("a certificate near its end is reported, and tend renews it", async (test) => {
  const { tls } = paths("h2");
  const { authority } = JSON.parse(readFileSync(path.join(dir, "fleet.json"), "utf8"));
  const subject = { name: "h2", unit: "node", hosts: [`${net}.2`], days: 5 } as const;
  const daysLeft = async () => {
    const { body } = await guardedGet({
      host: `${net}.2`,
      port: 7004,
      path: "/metrics",
      tls,
      timeoutMs: 30_000,
    });
    return Math.round(
      (Number(/^quorate_fleet_certificate\S+ (\d+)/m.exec(body)?.[1]) - Date.now() / 1_000) / 86_400,
    );
  };
  writeFileSync(tls.cert, await certify(subject, readFileSync(tls.key, "utf8"), authority));
  test.match(await run("fleet hosts"), { warnings: [/h2 expires soon/] });
  test.equal(await daysLeft(), 5);
  await run("fleet tend");
  test.equal(await daysLeft(), 365);
});

await t.test(
  "an upgrade restarts every process without a client error, and wakes no sleeper",
  async (test) => {
    await run("fleet suspend nap");
    const pids = () =>
      hosts.flatMap((host) => [
        postmaster(host, shop),
        ...(["agent", "sidecars", "orchestrators"] as const).map((name) =>
          livePid(paths(host).pidFile(name)),
        ),
        Number(readFileSync(path.join(paths(host).gateway, "gateway.pid"), "utf8")),
      ]);
    const before = pids();
    const [file, binDir] = [paths("h1").nodeConfig(nap.cluster), path.join(dir, "old-build")];
    const config = JSON.parse(readFileSync(file, "utf8"));
    symlinkSync(config.postgres.binDir, binDir);
    writeFileSync(file, JSON.stringify({ ...config, postgres: { ...config.postgres, binDir } }));
    const outcome = await underLoad(async () => {
      // After the hosts, in the restart of the fleet's own cluster.
      test.ok(await endedAt(hosts.length + 2, "fleet upgrade"));
      await run("fleet tend");
    });
    test.same(outcome, { errors: [], missing: 0 });
    test.same(readdirSync(path.join(dir, "jobs")), [], "tend has finished it");
    test.same(
      pids().filter((pid) => pid === undefined || before.includes(pid)),
      [],
    );
    test.same(
      hosts.flatMap((host) => postmaster(host, nap) ?? []),
      [],
    );
    test.same(await rows(nap), [7]);
    const woken = await until("its node on h1", () => postmaster("h1", nap));
    test.match(readFileSync(`/proc/${woken}/cmdline`, "utf8"), config.postgres.binDir, "the host's build");
  },
);

await t.test("a host that leads is drained under load, with interruptions", async (test) => {
  await test.rejects(run("fleet drain h3"), /Nothing was changed/);
  await run(`fleet up --host h4=${net}.4/c`);
  for (const name of ["shop", "fleet"]) {
    if ((await status(name)).leader !== "h3") {
      await run(`switchover --to h3 --tenant ${name}`);
    }
  }
  await run("fleet suspend nap");
  const outcome = await underLoad(async () => {
    for (const step of [1, 1, 3, 3, 3, 3, 4, 4]) {
      test.ok(await endedAt(step, "fleet drain h3"));
    }
    await run("fleet tend");
    test.same(readdirSync(paths("h3").node("")), []);
    await run("fleet remove h3");
  });
  test.same(outcome, { errors: [], missing: 0 });
  test.same(await cohorts("fleet", "shop", "nap"), new Set(["h1,h2,h4"]));
  await test.rejects(run(`fleet init --host h3=${net}.3/c`), /another name/);
});

await t.test("a dead host is removed; a drop finishes, and can be undone", async (test) => {
  const gone = await run("fleet create gone");
  await run(`fleet up --host h5=${net}.5/b`);
  await hasBackup("gone");
  await run("fleet suspend nap");
  await switchOff("h2");
  await query(gone, "create table t as select 9 as i");
  await until("the map's leader", async () => (await status("fleet")).leader !== null);
  await test.rejects(run("fleet drop gone --yes"), /fleet remove h2/);
  await run("fleet remove h2");
  test.same(
    (await listed()).map(({ name }) => name),
    ["nap", "shop"],
  );
  test.same(await rows(nap), [7]);
  test.same(await cohorts("fleet", "shop", "nap"), new Set(["h1,h4,h5"]));
  test.match(await run("fleet list --dropped"), { dropped: [{ name: "gone" }] });
  test.same(await rows(await run("fleet restore gone --nodes 1")), [9]);
  await run("fleet drop gone --yes");
});

await t.test("a host that has lost its disk gets its nodes again", async (test) => {
  const last = (await status("shop")).nodes.at(-1)?.id ?? "";
  await switchOff(last);
  // The mark of shop stays, as if the nodes had a disk of their own.
  const marks = ["fleet", nap.cluster].map((cluster) => path.join(paths(last).served, cluster));
  for (const lost of [...marks, paths(last).node("")]) {
    rmSync(lost, { recursive: true });
  }
  await run("fleet up");
  await run("fleet tend");
  for (const name of ["fleet", "shop", "nap"]) {
    const isBack = async () =>
      (await status(name)).nodes.some(({ id, streaming, counts }) => id === last && streaming && counts);
    test.ok(await until(`the node of ${name}`, isBack));
  }
});

await t.test(
  "the fleet's own cluster is restored, with a database that is newer than its archive",
  async (test) => {
    await test.rejects(run("fleet restore fleet --yes"), /needs no restore/);
    const late = await run("fleet create late --nodes 1");
    const { nodes } = await status("fleet");
    await until("the copies of the map", () =>
      nodes.every(({ id }) => readFileSync(paths(id).map, "utf8").includes('"late"')),
    );
    for (const { id } of nodes) {
      rmSync(path.join(paths(id).served, "fleet"));
    }
    await test.rejects(run("fleet list"), /no leader/);
    const outcome = await underLoad(async () => {
      test.ok(await endedAt(2, "fleet restore fleet --yes"));
      await run("fleet restore fleet --yes");
      const next = await run("fleet create next --nodes 1");
      test.same(await query(next, "select 1"), [1]);
    });
    test.same(outcome, { errors: [], missing: 0 });
    test.same(
      (await listed()).map(({ name }) => name),
      ["late", "nap", "next", "shop"],
    );
    test.same(await query(late, "select 1"), [1]);
    await hasBackup("fleet");
  },
);
