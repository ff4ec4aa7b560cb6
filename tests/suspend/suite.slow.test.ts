// needs: postgres, other-majors
// timeout: 120 minutes
/**
 * Scale to zero under faults. SEED and ROUNDS vary it. With QUORATE_MEASURE it also prints how
 * long a wake takes, and what a sidecar costs.
 */
import { execFile } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import path from "node:path";
import { promisify } from "node:util";
import { codeOf, messageOf, sendSignal, sleep } from "@quorate/common";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { isWhole } from "@quorate/control/status/cluster-status.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import {
  askOnce,
  askToSuspend,
  suspendWhole,
  throughGateway,
  untilSuspended,
} from "@quorate/lab/clusters/sleeper.ts";
import { Random } from "@quorate/lab/random.ts";
import t, { type Test } from "tap";

const seed = Number(process.env["SEED"] ?? 1);
const rounds = Number(process.env["ROUNDS"] ?? 20);
const measures = process.env["QUORATE_MEASURE"] !== undefined;
const cluster = await TestCluster.prepare(t, { asMachines: false, gateway: true });
t.before(async () => {
  await cluster.up();
  await askOnce(cluster, "create table kept (id int)");
});
let lastId = 0;

async function timeMs(work: () => Promise<unknown>): Promise<number> {
  const startedMs = performance.now();
  await work();
  return Math.round(performance.now() - startedMs);
}

/** Four writers: on a lasting connection or on new ones, with or without BEGIN. They rest while `rests` says so. */
function startLoad(rests: () => boolean) {
  const acknowledged: number[] = [];
  const errors: Record<string, number> = {};
  const over = new AbortController();
  const writers = [0, 1, 2, 3].map(async (kind) => {
    const random = Random.stream(seed, `writer ${kind}`);
    let client: Awaited<ReturnType<typeof throughGateway>> | undefined;
    for (; !over.signal.aborted; await sleep(random.between(1, 150))) {
      if (rests()) {
        continue;
      }
      const id = ++lastId;
      try {
        client ??= await throughGateway(cluster);
        await (kind % 2 === 1 && client.query("begin"));
        await client.query("insert into kept values ($1)", [id]);
        await (kind % 2 === 1 && client.query("commit"));
        acknowledged.push(id);
        if (kind < 2) {
          continue;
        }
      } catch (error) {
        const what = `${codeOf(error)} ${messageOf(error)}`;
        errors[what] = (errors[what] ?? 0) + 1;
      }
      await client?.end();
      client = undefined;
    }
    await client?.end();
  });
  return async () => {
    over.abort();
    await Promise.all(writers);
    return { acknowledged, errors };
  };
}

t.test("time to the first answer", async (t) => {
  const times: number[] = [];
  for (let round = 0; round < (measures ? rounds : 3); round++) {
    await suspendWhole(cluster);
    times.push(await timeMs(() => askOnce(cluster, "select count(*) from kept")));
  }
  t.comment(`ms from connect to answer: ${times.sort((a, b) => a - b).join(" ")}`);
  await suspendWhole(cluster);
  const psql = ["-XAtc", "select 1", gatewayUrl(cluster.open) ?? ""];
  t.match(await promisify(execFile)(path.join(cluster.bin, "psql"), psql), { stdout: /^1$/m, stderr: /^$/ });
});

async function showCost(t: Test): Promise<void> {
  const read = (file: string): string => readFileSync(`/proc/${cluster.sidecarPid("n2")}/${file}`, "utf8");
  const usedMs = (): number => Number.parseInt(read("schedstat"), 10) / 1e6;
  for (const state of ["awake", "suspended"]) {
    await (state === "awake" ? cluster.waitUntilWhole() : suspendWhole(cluster));
    await sleep(10_000);
    const beforeMs = usedMs();
    await sleep(30_000);
    t.pass(
      `${state}: ${Math.round(usedMs() - beforeMs)} ms in its main thread, ${/RssAnon.*/.exec(read("status"))}`,
    );
  }
  await askOnce(cluster, "select 1");
}

if (measures) {
  t.test("cost of a sidecar in half a minute", showCost);
}

for (const kills of [false, true]) {
  t.test(`under load, ${kills ? "with" : "without"} kills`, async (t) => {
    const random = Random.stream(seed, "faults");
    const count = { suspensions: 0, kills: 0 };
    const kill = async (): Promise<void> => {
      await sleep(random.between(0, random.pick([100, 500, 1_500])));
      cluster[random.pick(["killSidecar", "killPostgres"] as const)](random.pick(cluster.ids));
      count.kills++;
    };
    const perhapsKill = () => kills && random.chance(0.7) && kill().catch(() => undefined); // it may not run
    let rests = false;
    const stop = startLoad(() => rests);
    t.teardown(stop);
    for (let round = 0; round < rounds; round++) {
      await cluster.waitUntilWhole();
      await sleep(random.between(100, 1_000));
      rests = random.chance(0.5);
      const asked = askToSuspend(cluster).then(
        () => count.suspensions++,
        (error: unknown) => t.comment(messageOf(error)),
      );
      await Promise.all([asked, perhapsKill()]);
      await sleep(rests ? random.between(0, 1_500) : 0);
      rests = false;
      await perhapsKill();
    }
    const { acknowledged, errors } = await stop();
    const ids = (await askOnce(cluster, "select array_agg(id) from kept")) as number[];
    const kept = new Set(ids);
    t.comment(JSON.stringify({ ...count, acknowledged: acknowledged.length, errors }));
    t.ok(count.suspensions >= rounds / 3);
    t.same(
      acknowledged.filter((id) => !kept.has(id)),
      [],
      "nothing is lost",
    );
    t.equal(ids.length, kept.size, "nothing is doubled");
    t.same(
      Object.keys(errors).filter((what) => !kills || !/^(40001|08007)/.test(what)),
      [],
      "only a crash causes errors",
    );
  });
}

t.test("trouble: it wakes while the machine of its last leader is silent", async (t) => {
  const pid = cluster.sidecarPid(await cluster.leader());
  await suspendWhole(cluster);
  sendSignal(pid, "SIGSTOP");
  t.teardown(() => void sendSignal(pid, "SIGCONT"));
  t.pass(`${await timeMs(() => askOnce(cluster, `insert into kept values (${++lastId})`))} ms`);
});

t.test("trouble: a lost disk is repaired without a client", async (t) => {
  await suspendWhole(cluster);
  const before = (await cluster.pictureOf("n2")).incarnation;
  rmSync(path.join(paths.node(cluster.dir, "n2"), "data"), { recursive: true });
  await cluster.waitForPicture(
    "a new life of n2 to count",
    (now) => isWhole(now) && now.ruleset?.incarnations["n2"] !== before,
    { timeoutMs: 180_000 },
  );
  t.pass("whole again");
});

t.test("commands that need a leader wake it", async (t) => {
  for (const command of ["cluster set work_mem=5MB", "cluster restart", "cluster upgrade", "switchover"]) {
    await suspendWhole(cluster);
    await done(t, cluster, ...command.split(" "));
  }
  await suspendWhole(cluster);
  await cluster.down();
  await done(t, cluster, "certs", "init");
  await cluster.up();
  cluster.reopen();
  await suspendWhole(cluster);
  await done(t, cluster, "certs", "renew");
  await untilSuspended(cluster);
  await done(t, cluster, "cluster", "resume");
});
