// needs: postgres, alone
/**
 * A recruited node answers within 50 ms in every state of its Postgres. The medians are held to it: on a machine under
 * test any process may be stopped for longer now and then. (A Postgres that is stopped is the sidecar's business.)
 */
import { existsSync } from "node:fs";
import { readdir, readlink } from "node:fs/promises";
import path from "node:path";
import { poll, runAsPostgres, sendSignal, sleep } from "@quorate/common";
import { parseLsn } from "@quorate/consensus";
import { type Cluster, expectOk, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import { freezeReceiver, majority, threeNodes, untilWaiting } from "@quorate/lab/servers/three-nodes.ts";
import { type Test, test } from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";

const limitMs = 50;

async function timedFence(server: Server, term: number): Promise<number> {
  const control = await server.control();
  const startMs = performance.now();
  const answer = expectOk(await control.request({ cmd: "fence", term }));
  const ms = performance.now() - startMs;
  control.close();
  if (answer.position === undefined) {
    throw new Error(`${server.id} answered without a position`);
  }
  return ms;
}

function judge(t: Test, what: string, samplesMs: readonly number[]): void {
  const sorted = [...samplesMs].sort((a, b) => a - b);
  const median = sorted[Math.floor((sorted.length - 1) / 2)] ?? Number.NaN;
  const figures = `${sorted.length} answers, median ${median.toFixed(1)} ms, longest ${sorted.at(-1)?.toFixed(1)} ms`;
  t.comment(`${what}: ${figures}`);
  assertWithin(t, median, limitMs, `${what}, the median`);
}

async function takeAllSlots(server: Server): Promise<number> {
  for (let n = 0; ; n++) {
    const refused = await server.connect().then(
      () => false,
      () => true,
    );
    if (refused) {
      return n;
    }
  }
}

async function underLoad(leader: Server): Promise<void> {
  for (let i = 0; i < 4; i++) {
    const client = await leader.connect();
    const loop = async () => {
      for (;;) {
        await client.query("insert into t select generate_series(1, 20)");
      }
    };
    loop().catch(() => undefined); // ends with the connection
  }
}

async function changed(cluster: Cluster, term: number): Promise<void> {
  await cluster.lead("n1", term, majority, ["n2", "n3"]);
}

test("followers and leaders, idle, under load, and with all connections taken", async (t) => {
  const cluster = await threeNodes(t, majority);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  const followers: number[] = [];
  const leaders: number[] = [];
  let term = 2;
  for (let round = 0; round < 5; round++) {
    if (round > 2) {
      await underLoad(n1);
    }
    if (round === 4) {
      for (const each of [n1, n2, n3]) {
        t.ok((await takeAllSlots(each)) > 0, `${each.id} is full`);
      }
    }
    term += 1;
    followers.push(await timedFence(n2, term), await timedFence(n3, term));
    leaders.push(await timedFence(n1, term));
    if (round === 4) {
      break;
    }
    await n1.stop("immediate");
    await n1.start();
    await n1.untilStatus("is consistent", ({ consistent }) => consistent);
    await changed(cluster, term);
  }
  judge(t, "followers", followers);
  judge(t, "leaders", leaders);
  judge(t, "fenced ones", await again(n2, term));
});

async function again(server: Server, term: number): Promise<number[]> {
  const samples: number[] = [];
  for (let i = 1; i <= 20; i++) {
    samples.push(await timedFence(server, term + i));
  }
  return samples;
}

test("a leader that waits for its quorum, and one that shuts down", async (t) => {
  const cluster = await threeNodes(t);
  const n1 = cluster.node("n1");
  for (const id of ["n2", "n3"]) {
    freezeReceiver(cluster.node(id));
  }
  const client = await n1.connect();
  client.query("insert into t values (1)").catch(() => undefined);
  await untilWaiting(n1, 1);
  sendSignal(n1.pid(), "SIGINT");
  await n1.untilStatus("is stopping", ({ state }) => state === "stopping");
  judge(t, "stopping", await again(n1, 2));
});

/** Its startup process is stopped in a certain stage; a fast machine may need more than one attempt. */
async function holdStartup(
  server: Server,
  line: string,
  inTime: (log: string) => Promise<boolean>,
): Promise<() => void> {
  for (let attempt = 1; attempt <= 10; attempt++) {
    const before = (await server.log()).length;
    const goOn = await stopStartup(server, line);
    if (await inTime((await server.log()).slice(before))) {
      return goOn;
    }
    await server.kill9();
  }
  throw new Error("the startup process was always faster");
}

async function stopStartup(server: Server, line: string): Promise<() => void> {
  const before = (await server.log()).length;
  await server.launch();
  await poll(async () => (await server.log()).slice(before).includes(line), {
    what: `"${line}" in the log`,
    timeoutMs: 20_000,
    intervalMs: 1,
  });
  const pid = server.child(/startup/);
  sendSignal(pid, "SIGSTOP");
  return () => {
    sendSignal(pid, "SIGCONT");
  };
}

/** One node that led, wrote much since its last checkpoint, and was killed. */
async function crashedLeader(t: Test, portions = 1): Promise<Server> {
  const settings = ["checkpoint_timeout = 1h", "max_wal_size = 4GB"];
  const cluster = await makeCluster({ nodes: 1, settings });
  t.teardown(() => cluster.dispose());
  const n1 = cluster.node("n1");
  await n1.start();
  await cluster.lead("n1", 2, "n1");
  await n1.sql("create table big (g int, filler text)");
  const insert = "insert into big select g, repeat('z', 200) from generate_series(1, 80000) g";
  for (let i = 0; i < portions; i++) {
    await n1.sql(insert);
  }
  await n1.kill9();
  return n1;
}

test("a server that starts, and isn't consistent yet", async (t) => {
  const n1 = await crashedLeader(t, 6);
  const goOn = await holdStartup(n1, "redo starts at", async () => !(await n1.status()).consistent);
  t.match(await n1.status(), { state: "starting", consistent: false });
  judge(t, "starting", await again(n1, 2));
  goOn();
  await n1.untilStatus("is consistent", ({ consistent }) => consistent);
});

/** Status answers until the end of the log is known, from the moment on in which somebody answers. */
async function untilLogIsKnown(server: Server): Promise<number[]> {
  const samples: number[] = [];
  const what = "the end of the log to be known";
  const control = await poll(() => server.control().catch(() => undefined), { what, timeoutMs: 20_000 });
  await poll(
    async () => {
      const startMs = performance.now();
      const { status } = expectOk(await control.request({ cmd: "status" }));
      samples.push(performance.now() - startMs);
      return (parseLsn(status?.position?.lsn ?? "0/0") ?? 0n) > 200n * 1024n ** 2n;
    },
    { what, timeoutMs: 20_000, intervalMs: 1 },
  );
  control.close();
  return samples;
}

test("a server that starts with much log that isn't replayed reads it ahead, and answers meanwhile", async (t) => {
  const n1 = await crashedLeader(t, 12);
  const fences: number[] = [];
  const statuses: number[] = [];
  for (let term = 2; term <= 6; term++) {
    await n1.launch();
    statuses.push(...(await untilLogIsKnown(n1)));
    fences.push(await timedFence(n1, term));
    await n1.kill9();
  }
  t.ok(statuses.length > 10, "others are answered between portions of the log");
  judge(t, "much log, status meanwhile", statuses);
  judge(t, "much log, first answer", fences);
});

/** Which segments a process has open. */
async function openSegments(pid: number): Promise<string[]> {
  const fds = await readdir(`/proc/${pid}/fd`);
  const targets = await Promise.all(fds.map((fd) => readlink(`/proc/${pid}/fd/${fd}`).catch(() => "")));
  return targets.flatMap((target) => /pg_wal\/([0-9A-F]{24})$/.exec(target)?.[1] ?? []);
}

/** Its control worker is stopped while it reads log from before `segment`. */
async function holdReader(server: Server, segment: string): Promise<() => void> {
  for (let attempt = 1; attempt <= 20; attempt++) {
    await server.launch();
    const pid = await poll(() => server.findChild(/quorate control/), {
      what: "the control worker",
      timeoutMs: 20_000,
      intervalMs: 1,
    });
    for (let looks = 0; looks < 200; looks++) {
      sendSignal(pid, "SIGSTOP");
      if ((await openSegments(pid)).some((each) => each < segment)) {
        return () => sendSignal(pid, "SIGCONT");
      }
      sendSignal(pid, "SIGCONT");
      await sleep(1);
    }
    await server.kill9();
  }
  throw new Error("the control worker was always faster");
}

test("log that is replayed and removed while it is read", async (t) => {
  const noRestartpoint = ["checkpoint_timeout = 1h", "max_wal_size = 4GB", "wal_recycle = off"];
  const cluster = await threeNodes(t, majority, [...noRestartpoint, "wal_keep_size = 4GB"]);
  const [n1, n2] = [cluster.node("n1"), cluster.node("n2")];
  const position = async () => (await n1.value("select pg_current_wal_flush_lsn()")) ?? "";
  const write = async (portions: number) => {
    const rows = "select g, repeat('z', 200) from generate_series(1, 80000) g";
    for (let i = 0; i < portions; i++) {
      await n1.sql(`insert into big ${rows}`);
    }
  };
  await n1.sql("create table big (g int, filler text)");
  const first = (await n1.value("select pg_walfile_name(pg_current_wal_lsn())")) ?? "";
  await write(8);
  await n1.sql("checkpoint");
  const removable = await position();
  const behind = (await n1.value(`select pg_walfile_name('${removable}')`)) ?? "";
  // Pages that the follower writes make it replay this much when it starts.
  await write(4);
  const end = await position();
  await n2.untilValue(`select pg_last_wal_replay_lsn() >= '${end}'`, "t");
  await n2.kill9();
  await n2.configure("wal_keep_size = 0");

  const goOn = await holdReader(n2, behind);
  try {
    const isThere = () => existsSync(path.join(n2.data, "pg_wal", first));
    t.ok(isThere(), "it begins to read what was written first");
    await n2.untilValue(`select pg_last_wal_replay_lsn() >= '${removable}'`, "t");
    await n2.sql("checkpoint");
    t.notOk(isThere(), "that is replayed and removed");
  } finally {
    goOn();
  }
  const found = expectOk(await n2.ask({ cmd: "fence", term: 5 })).position?.lsn ?? "0/0";
  t.ok((parseLsn(found) ?? 0n) >= (parseLsn(end) ?? 1n), `the log ends at ${found}, not before ${end}`);
});

test("a server that brings its data directory to disk before it begins redo", async (t) => {
  const n1 = await crashedLeader(t);
  // it syncs these, too
  await runAsPostgres("sh", ["-c", "mkdir filler && cd filler && seq 20000 | xargs touch"], { cwd: n1.data });
  const flushed = "database system was interrupted";
  const goOn = await holdStartup(n1, flushed, async (log) => !/redo starts at|entering standby/.test(log));
  judge(t, "before redo", await again(n1, 2));
  const { position } = expectOk(await n1.ask({ cmd: "fence", term: 30 }));
  t.notMatch(await n1.log().then((log) => log.slice(log.lastIndexOf(flushed))), /redo starts at/);
  goOn();
  await n1.untilStatus("is consistent", ({ consistent }) => consistent);
  t.same(expectOk(await n1.ask({ cmd: "fence", term: 31 })).position, position, "it was the log's end");
});
