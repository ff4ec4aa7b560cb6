// needs: postgres
/** Sessions that listen go through a planned change of the leader. They end if they may have missed a notification. */
import { poll, sleep } from "@quorate/common";
import { expectOk, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import { untilApplied } from "@quorate/lab/servers/dropped-tail.ts";
import { startShardServer } from "@quorate/lab/servers/shards.ts";
import type pg from "pg";
import t, { type Test } from "tap";
import { readVoucher, voucherParameter } from "../src/backend/voucher.ts";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";

const settings = ["fsync = off", "max_prepared_transactions = 50"];
const cluster = await makeCluster({ nodes: 2, settings });
t.teardown(() => cluster.dispose());
let [leader, follower] = cluster.servers as [Server, Server];
let term = 2;
const both = "2(n1,n2)";
await Promise.all(cluster.servers.map((each) => each.start()));
await cluster.lead(leader.id, term, both, [follower.id]);
await leader.sql(`create table jobs (n int);
  create function tell() returns trigger language plpgsql as $$ begin perform pg_notify('jobs', new.n::text); return null; end $$;
  create trigger tell after insert on jobs for each row execute function tell()`);

const patiently = { timeoutMs: 60_000, intervalMs: 10 };
const addressOf = (server: Server) => ({ host: server.socketDirectory, port: 5432 });
const present = (): View => ({
  leader: { node: leader.id, term, ...addressOf(leader) },
  holding: false,
  followers: [],
});
const nobody: View = { leader: undefined, holding: false, followers: [] };

type Client = { readonly client: pg.Client; readonly heard: string[]; readonly errors: string[] };

async function startGateway(t: Test, config: object = {}, database = "postgres") {
  const leaders = new SettableLeaderSource(present());
  const gateway = await startTestGateway(addressOf(leader), { pool: { waitMs: 60_000 }, ...config }, leaders);
  t.teardown(() => gateway.close());
  const connect = async (...statements: string[]): Promise<Client> => {
    const each: Client = { client: await gateway.client({ database }), heard: [], errors: [] };
    each.client.on("notification", ({ channel, payload }) => each.heard.push(`${channel} ${payload}`));
    each.client.on("error", ({ code, message }: Error & { code?: string }) =>
      each.errors.push(`${code} ${message}`),
    );
    // The last one waits until the gateway has found out what the others have left in the session.
    for (const text of [...statements, "select"]) {
      await each.client.query(text);
    }
    return each;
  };
  const sessions = () => [...gateway.worker.clients.values()];
  const untilParked = () =>
    poll(() => sessions().every(({ branch }) => branch.server === undefined), {
      what: "parking",
      ...patiently,
    });
  return { leaders, connect, sessions, untilParked };
}

type Gateway = Awaited<ReturnType<typeof startGateway>>;
const show = (gateways: readonly Gateway[], view: View) =>
  gateways.forEach(({ leaders }) => void leaders.set(view));
/** It lasts for as long as its connection, which stays open. */
const quiesce = async (on = true) =>
  expectOk(await (await leader.control()).request({ cmd: "quiesce", on, timeoutMs: 120_000 }));

/** The other node leads, and the gateways know of no leader. */
async function changeLeader(gateways: readonly Gateway[], isKilled = false): Promise<void> {
  term++;
  if (!isKilled) {
    expectOk(await leader.ask({ cmd: "fence", term }));
  }
  await leader.kill9();
  show(gateways, nobody);
  await leader.start();
  [leader, follower] = [follower, leader];
  await cluster.lead(leader.id, term, both, [follower.id]);
}

async function switchOver(gateways: readonly Gateway[], hearMs = 0): Promise<void> {
  const quiesced = quiesce();
  // Requests still reach the leader until the gateways hear of it.
  await sleep(hearMs);
  show(gateways, { ...present(), holding: true });
  await quiesced;
  await changeLeader(gateways);
}

const untilHeard = (clients: readonly Client[], last: string) =>
  poll(() => clients.every(({ heard, errors }) => heard.includes(last) || errors.length > 0), {
    what: last,
    ...patiently,
  });
const untilEnded = (clients: readonly Client[]) =>
  poll(() => clients.every(({ errors }) => errors.length > 0), { what: "their end", ...patiently });
const resultOf = ({ heard, errors }: Client) => ({ heard, errors });
const waitingFor = (event: string) => `select count(*) from pg_stat_activity where wait_event = '${event}'`;

t.test("a notification on the next leader waits for the gateways that were listening", async (t) => {
  const gateways = [await startGateway(t), await startGateway(t)] as const;
  const [quick, slow] = gateways;
  const odd = `"Käse, ""'\\"`;
  const listeners = [await slow.connect("listen jobs"), await slow.connect(`listen ${odd}`, "listen jobs")];
  await slow.untilParked();
  listeners.push(await quick.connect("listen jobs", `listen ${odd}`));
  const { client: writer } = await quick.connect("insert into jobs values (1)");
  await switchOver(gateways);
  const [written, direct] = [writer.query("insert into jobs values (2)"), await leader.connect()];
  quick.leaders.set(present());
  await leader.untilValue(waitingFor("QuorateListeners"), "1");
  await direct.query("create table other_work ()");
  slow.leaders.set(present());
  await written;
  await direct.query(`notify ${odd}; insert into jobs values (3)`);
  await untilHeard(listeners, "jobs 3");
  const all = { heard: ["jobs 1", "jobs 2", `Käse, "'\\ `, "jobs 3"], errors: [] };
  t.same(listeners.map(resultOf), [{ heard: ["jobs 1", "jobs 2", "jobs 3"], errors: [] }, all, all]);
  t.equal((await listeners[2]?.client.query("select pg_listening_channels()"))?.rowCount, 2);
});

t.test("listeners that work and notify miss nothing and get no error", async (t) => {
  const gateways = [await startGateway(t), await startGateway(t, { pool: { size: 2, waitMs: 60_000 } })];
  const workers: Client[] = [];
  for (const gateway of gateways) {
    for (let each = 0; each < 4; each++) {
      workers.push(await gateway.connect("listen jobs"));
    }
  }
  let [count, isWorking] = [0, true];
  const work = workers.map(async ({ client, errors }, at) => {
    while (isWorking && errors.length === 0) {
      const insert = () => client.query("insert into jobs values ($1)", [++count]);
      const inBlock = () =>
        client
          .query("begin")
          .then(insert)
          .then(() => client.query("commit"));
      await [insert, inBlock, () => client.query("select now()")]
        [at % 3]?.()
        .catch((error) => errors.push(`${error}`));
    }
  });
  const more = (from = count) =>
    poll(() => count > from + 20 || workers.some(({ errors }) => errors.length > 0), {
      what: "work",
      ...patiently,
    });
  for (let round = 0; round < Number(process.env["QUORATE_SWITCHOVERS"] ?? 2); round++) {
    await more();
    await switchOver(gateways, (5 + 7 * round) % 30);
    show(gateways, present());
  }
  await more();
  isWorking = false;
  await Promise.all(work);
  await leader.sql("notify jobs, 'last'");
  await untilHeard(workers, "jobs last");
  const heard = workers[0]?.heard ?? [];
  t.same(workers.map(resultOf), Array(8).fill({ heard, errors: [] }), "all hear the same");
  t.same([heard.length, new Set(heard).size], [count + 1, count + 1], "each once");
});

t.test(
  "a request that the old leader holds is repeated, although the gateway knew of no change",
  async (t) => {
    const gateway = await startGateway(t);
    const listener = await gateway.connect("listen jobs", "set work_mem = '5MB'");
    await quiesce();
    const answer = listener.client.query(
      "insert into jobs values (4) returning current_setting('work_mem') as it",
    );
    const control = await leader.connect("-c quorate.control=on");
    await poll(async () => (await control.query(waitingFor("QuorateQuiesce"))).rows[0].count !== "0", {
      what: "it to be held",
      ...patiently,
    });
    await changeLeader([gateway]);
    show([gateway], present());
    t.same((await answer).rows, [{ it: "5MB" }]);
    await untilHeard([listener], "jobs 4");
    t.same(resultOf(listener), { heard: ["jobs 4"], errors: [] });
  },
);

t.test("a gateway that comes too late ends its sessions, as do those with other state", async (t) => {
  const gateways = [await startGateway(t), await startGateway(t)] as const;
  const [quick, late] = gateways;
  const missing = await late.connect("listen jobs");
  const others = [
    await quick.connect("listen jobs", "do $$ begin perform pg_advisory_lock(1); end $$"),
    await quick.connect("set client_encoding = latin1", "listen jobs"),
  ];
  const kept = await quick.connect("listen jobs");
  await switchOver(gateways);
  quick.leaders.set(present());
  await leader.sql("insert into jobs values (5)");
  late.leaders.set(present());
  await untilEnded([missing, ...others]);
  t.match(missing.errors[0], /^57P01 notifications may have been lost/);
  t.match(
    others.map(({ errors }) => errors[0]),
    [/^57P01/, /^57P01/],
  );
  await untilHeard([kept], "jobs 5");
  t.same(resultOf(kept), { heard: ["jobs 5"], errors: [] });
});

t.test("a change that is given up leaves no proof for the loss of the leader", async (t) => {
  const gateway = await startGateway(t);
  const listener = await gateway.connect("listen jobs");
  await quiesce();
  show([gateway], { ...present(), holding: true });
  const answer = listener.client.query("select 1");
  await quiesce(false);
  show([gateway], present());
  t.equal((await answer).rowCount, 1);
  // Such a transaction writes nothing that its commit would wait for.
  await leader.sql("notify jobs, '6'");
  await changeLeader([gateway], true);
  show([gateway], present());
  await untilEnded([listener]);
  t.match(listener.errors[0], /^57P01 notifications may have been lost/);
});

t.test("a lost leader ends its listeners, and a proof is good for the next term only", async (t) => {
  const gateways = [await startGateway(t), await startGateway(t)] as const;
  const [quick, late] = gateways;
  const listeners = [await quick.connect("listen jobs"), await late.connect("listen jobs")] as const;
  await switchOver(gateways);
  quick.leaders.set(present());
  await poll(
    async () =>
      (await leader.value(
        `select query from pg_stat_activity where query ~ 'own[.]redeem' and state = 'idle'`,
      )) ?? undefined,
    {
      what: "the hub",
      ...patiently,
    },
  );
  await changeLeader(gateways, true);
  show(gateways, present());
  await untilEnded(listeners);
  t.match(
    listeners.map(({ errors }) => errors[0]),
    [/^57P01 notifications may have been lost/, /^57P01 notifications may have been lost/],
  );
});

/** A direct connection that asks for receipts, as those of a gateway do. */
async function listenDirectly(first = "") {
  const client = await leader.connect("-c quorate_own.receipts=on");
  const vouchers: string[] = [];
  client.connection.on("parameterStatus", ({ parameterName, parameterValue }) => {
    if (parameterName === voucherParameter) {
      vouchers.push(readVoucher(parameterValue)?.id ?? "");
    }
  });
  const { pid } = (await client.query("select pg_backend_pid() as pid")).rows[0];
  await client.query(`${first}; listen direct`);
  const end = async () => {
    await leader.sql(`select pg_terminate_backend(${pid})`);
    await leader.untilValue(`select count(*) from pg_stat_activity where pid = ${pid}`, "0");
  };
  return { client, vouchers, end };
}

t.test("a listener that never rests doesn't keep the leader from handing over", async (t) => {
  const { client, end } = await listenDirectly();
  const endless = client
    .query("do $$ begin loop perform pg_notify('other', ''), pg_sleep(0.05); commit; end loop; end $$")
    .catch(({ code }) => code);
  await leader.untilValue(waitingFor("PgSleep"), "1");
  await t.resolves(quiesce());
  await quiesce(false);
  await end();
  t.equal(await endless, "57P01");
});

t.test("a gateway also holds the listeners that have other state", async (t) => {
  const gateway = await startGateway(t);
  const { client } = await gateway.connect("listen jobs", "select pg_advisory_lock(2)", "select");
  show([gateway], { ...present(), holding: true });
  let isAnswered = false;
  const answer = client.query("select 1").finally(() => (isAnswered = true));
  await poll(() => isAnswered || gateway.sessions()[0]?.phase.kind === "parting", {
    what: "the request",
    ...patiently,
  });
  t.notOk(isAnswered);
  show([gateway], present());
  t.equal((await answer).rowCount, 1);
});

t.test("exit_on_error ends a session for its own errors only", async (t) => {
  const client = await leader.connect("-c exit_on_error=on");
  for (const text of ["listen a", "notify a", "do $$ begin notify a; commit; end $$", "unlisten a"]) {
    await t.resolves(client.query(text), text);
  }
  t.has(await client.query("select 1 / 0").catch((error: unknown) => error), { severity: "FATAL" });
});

t.test("a client that uses the hub's setting leaves no channel to the next client", async (t) => {
  const gateway = await startGateway(t);
  await gateway.connect("begin; set local quorate_own.listen = 'x'; commit");
  await gateway.connect("set quorate_own.listen = 'y'");
  const { client } = await gateway.connect();
  t.same((await client.query("select pg_listening_channels()")).rows, []);
});

t.test("the next leader doesn't wait for a process that has ended, or for one of no gateway", async (t) => {
  await leader.sql("create role stranger");
  await leader.sql("alter system set quorate.gateway_key_hash = 'ab'");
  await leader.sql("select pg_reload_conf()");
  await leader.untilValue("show quorate.gateway_key_hash", "ab");
  const stranger = await listenDirectly("set session authorization stranger");
  const [ended, kept] = [await listenDirectly(), await listenDirectly()];
  await leader.sql("alter system reset quorate.gateway_key_hash");
  await quiesce();
  await quiesce(false);
  await Promise.all([stranger, ended, kept].map(({ client }) => client.query("select")));
  t.same([stranger.vouchers.length, ended.vouchers.length, kept.vouchers.length], [0, 1, 1]);
  await ended.end();
  await leader.sql("create table after_its_end ()");
  await switchOver([]);
  const ids = [...ended.vouchers, ...kept.vouchers].join();
  t.equal(
    await leader.value(`select set_config('quorate_own.redeem', '${ids}', true)`),
    `valid,${kept.vouchers}`,
  );
});

t.test(
  "a listener may have changed a setting, and the hub doesn't wait when another one leaves",
  async (t) => {
    const gateways = [await startGateway(t), await startGateway(t)] as const;
    const [quick, slow] = gateways;
    const listeners = [
      await quick.connect("listen jobs", "begin; set work_mem = '6MB'; insert into jobs values (7); commit"),
      await slow.connect("listen jobs"),
    ];
    const leaving = await quick.connect("listen leaving");
    await switchOver(gateways);
    quick.leaders.set(present());
    const hubs = "select count(*) from pg_stat_activity where state = 'idle' and query ~";
    await leader.untilValue(`${hubs} 'own[.]redeem'`, "1");
    await leaving.client.end();
    await poll(() => quick.sessions().length < 2, { what: "it to leave", ...patiently });
    t.equal(await leader.value(waitingFor("QuorateListeners")), "0");
    slow.leaders.set(present());
    await leader.sql("notify jobs, '8'");
    await untilHeard(listeners, "jobs 8");
    t.same(listeners.map(resultOf), [
      { heard: ["jobs 7", "jobs 8"], errors: [] },
      { heard: ["jobs 8"], errors: [] },
    ]);
    await leader.untilValue(`${hubs} '^UNLISTEN .*leaving'`, "1");
    t.same((await listeners[0]?.client.query("show work_mem"))?.rows, [{ work_mem: "6MB" }]);
  },
);

t.test("in a sharded database, triggers on all shards notify right after home's change", async (t) => {
  const other = await startShardServer(t, { settings });
  await leader.sql("create role app login");
  await leader.sql("create database app owner app", 300_000);
  const identifiers = await Promise.all(
    [leader, other].map((each) => each.value("select system_identifier from pg_control_system()")),
  );
  for (const [at, server] of [leader, other].entries()) {
    const admin = await server.connect("", "app");
    await admin.query("create extension quorate");
    await admin.query("select quorate.init_shard($1, 's1', '{s1,s2}', $2)", [`s${at + 1}`, identifiers]);
    await admin.end();
  }
  const config = { shards: [{ name: "s2", server: addressOf(other) }] };
  const gateways = [await startGateway(t, config, "app"), await startGateway(t, config, "app")] as const;
  const [quick, slow] = gateways;
  const { client: writer } = await quick.connect(
    "create table jobs (n int not null); select quorate.shard_table('jobs', 'n')",
    "create function tell() returns trigger language plpgsql as $$ begin perform pg_notify('jobs', new.n::text); return null; end $$",
    "create trigger tell after insert on jobs for each row execute function tell()",
  );
  const listeners = [await quick.connect("listen jobs"), await slow.connect("listen jobs")];
  await untilApplied(leader, follower);
  await switchOver(gateways);
  const written = writer.query("insert into jobs select generate_series(1, 8)");
  const read = listeners[1]?.client.query("select from jobs where n < 0");
  quick.leaders.set(present());
  await leader.untilValue(waitingFor("QuorateListeners"), "1");
  slow.leaders.set(present());
  await Promise.all([written, read]);
  await writer.query("notify jobs, 'last'");
  await untilHeard(listeners, "jobs last");
  const all = { heard: [..."12345678", "last"].map((each) => `jobs ${each}`), errors: [] };
  t.same(
    listeners.map(({ heard, errors }) => ({ heard: heard.toSorted(), errors })),
    [all, all],
  );
});
