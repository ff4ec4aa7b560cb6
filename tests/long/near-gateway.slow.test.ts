// needs: postgres, other-majors
// timeout: 25 minutes
/** Current reads on followers, and listeners that share connections, on three nodes. Each case can run alone. */
import { poll, sleep } from "@quorate/common";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import pg from "pg";
import t, { type Test } from "tap";

const cluster = await TestCluster.start(t, { asMachines: false, gateway: true });
await cluster.waitUntilWhole();
const patiently = { timeoutMs: 60_000, intervalMs: 100 };
/** A listener that has run a query is parked again after an idle second. Nothing shows that from outside. */
const parkedAgainMs = 3_000;

async function connect(t: Test, options = "", port?: "read"): Promise<pg.Client> {
  const client = new pg.Client({ connectionString: gatewayUrl(cluster.open, port) ?? "", options });
  client.on("error", () => undefined);
  await client.connect();
  t.teardown(() => client.end().catch(() => undefined));
  return client;
}

const asSuperuser = (id: string, sql: string) =>
  withClient(cluster.superuser(id), (client) => client.query(sql));
const current = "-c quorate.read=current";
const writer = await connect(t);
await writer.query("create table counter as select 0 as n");
const step = async (): Promise<number> =>
  (await writer.query("update counter set n = n + 1 returning n")).rows[0].n;
const look = async (client: pg.Client): Promise<{ n: number; follows: boolean }> =>
  (await client.query("select n, pg_is_in_recovery() as follows from counter")).rows[0];

t.test("current: another client's commits are seen, also across leader changes", async (t) => {
  const readers = [await connect(t, current), await connect(t, current, "read")];
  const stale: string[] = [];
  let [reads, onFollowers, isChanging] = [0, 0, true];
  const moreReads = (before = reads) => poll(() => reads >= before + 400, { what: "reads", ...patiently });
  const changes = (async () => {
    for (const verb of ["switchover", "failover"]) {
      await moreReads();
      await done(t, cluster, verb);
      await cluster.waitUntilWhole();
    }
    await moreReads();
  })().finally(() => {
    isChanging = false;
  });
  while (isChanging) {
    // A write that a failover cuts short wasn't acknowledged.
    const n = await step().catch(() => 0);
    for (const got of await Promise.all(readers.map(look))) {
      reads++;
      onFollowers += Number(got.follows);
      stale.push(...(got.n < n ? [`${got.n} after ${n}`] : []));
    }
  }
  await changes;
  t.same(stale, []);
  t.ok(onFollowers > reads / 2, `${onFollowers} of ${reads} reads on followers`);
});

t.test("current: if the followers stand still, the leader answers", async (t) => {
  const { leader } = await cluster.waitUntilWhole();
  const [reader, control] = [await connect(t, current), await connect(t, "-c quorate.read=eventual")];
  const onFollowers = (call: string) =>
    Promise.all(
      cluster.ids.filter((id) => id !== leader).map((id) => asSuperuser(id, `select ${call}() as it`)),
    );
  await poll(async () => (await look(reader)).follows, { what: "a follower to answer", ...patiently });
  const tied = await connect(t, `${current} -c quorate.pool=session`, "read");
  /** As pgjdbc does, when it has evicted a statement. */
  const afterClose = () => {
    const { connection } = tied as unknown as { connection: pg.Connection };
    connection.close({ type: "S", name: "evicted" }, true);
    return tied.query("select n, pg_is_in_recovery() as follows from counter where $1", [true]);
  };
  t.match((await afterClose()).rows, [{ follows: true }]);
  await onFollowers("pg_wal_replay_pause");
  t.teardown(() => onFollowers("pg_wal_replay_resume"));
  await poll(
    async () =>
      (await onFollowers("pg_get_wal_replay_pause_state")).every(({ rows }) => rows[0].it === "paused"),
    { what: "replay to pause", ...patiently },
  );
  const n = await step();
  t.ok((await look(control)).n < n, "the control is stale");
  t.same(await look(reader), { n, follows: false });
  await t.rejects(look(tied), { code: "57P03" }, "a session that can't leave its follower gets an error");
  await t.rejects(afterClose(), { code: "57P03" }, "also if its batch begins with Close");
});

t.test(
  "sixty listeners hear everything once and in order, while they come and go from the hub",
  async (t) => {
    const { leader } = await cluster.waitUntilWhole();
    const listeners: { client: pg.Client; heard: string[]; errors: string[] }[] = [];
    for (let at = 0; at < 60; at++) {
      const each = { client: await connect(t), heard: [] as string[], errors: [] as string[] };
      each.client.on("notification", ({ channel, payload }) => each.heard.push(`${channel} ${payload}`));
      each.client.on("error", ({ message }) => each.errors.push(message));
      await each.client.query(`listen "Shop ${at % 3}"`);
      listeners.push(each);
    }
    const busy =
      "select from pg_stat_activity where query ilike 'listen \"Shop%' and application_name <> 'quorate listeners'";
    const hubs = "select from pg_stat_activity where application_name = 'quorate listeners'";
    await poll(async () => (await asSuperuser(leader ?? "", busy)).rowCount === 0, {
      what: "all to be parked",
      ...patiently,
    });
    t.ok((await asSuperuser(leader ?? "", hubs)).rowCount, "a hub listens");

    const rounds = 600;
    const pings: Promise<pg.QueryResult>[] = [];
    for (let round = 0; round < rounds; round++) {
      await writer.query("select pg_notify($1, $2)", [`Shop ${round % 3}`, String(round)]);
      const pinging = round % 5 === 0 ? listeners[(round / 5) % listeners.length] : undefined;
      pings.push(
        ...(pinging === undefined ? [] : [pinging.client.query("select pg_listening_channels() as name")]),
      );
      await sleep(10);
    }
    t.same(
      (await Promise.all(pings)).filter(({ rows }) => rows.length !== 1 || !rows[0].name.startsWith("Shop")),
      [],
    );
    await poll(() => listeners.every(({ heard }) => heard.length >= rounds / 3), {
      what: "all notifications",
      ...patiently,
    });
    for (const [at, { heard }] of listeners.entries()) {
      t.same(
        heard,
        Array.from({ length: rounds / 3 }, (_, n) => `Shop ${at % 3} ${3 * n + (at % 3)}`),
        `listener ${at}`,
      );
    }

    await sleep(parkedAgainMs);
    let [sent, isChanging] = [rounds, true];
    const changes = (async () => {
      await done(t, cluster, "switchover");
      await cluster.waitUntilWhole();
      await done(t, cluster, "cluster", "restart");
    })().finally(() => {
      isChanging = false;
    });
    // The listeners themselves notify, so that some are parked and some are not.
    for (; isChanging || sent % 3 !== 0; sent++) {
      await listeners[sent % 7]?.client.query("select pg_notify($1, $2)", [`Shop ${sent % 3}`, String(sent)]);
      await sleep(10);
    }
    await changes;
    await poll(() => listeners.every(({ heard, errors }) => heard.length >= sent / 3 || errors.length > 0), {
      what: "all notifications",
      ...patiently,
    });
    t.same(
      listeners.map(({ heard, errors }) => [heard.join(), errors]),
      listeners.map((_, at) => [
        Array.from({ length: sent / 3 }, (_, n) => `Shop ${at % 3} ${3 * n + (at % 3)}`).join(),
        [],
      ]),
      `${sent - rounds} more during a switchover and a rolling restart`,
    );

    await sleep(parkedAgainMs);
    cluster.killPostgres((await cluster.waitUntilWhole()).leader ?? "");
    await poll(() => listeners.every(({ errors }) => errors.length > 0), {
      what: "all to be told",
      ...patiently,
    });
    t.match(listeners[0]?.errors[0], /notifications may have been lost/);
  },
);

t.test("shards: current reads, and a parked listener", async (t) => {
  await done(t, cluster, "down");
  const shards = await ShardedCluster.start(t, { shards: 2, nodes: 2 });
  await shards.waitUntilWhole();
  const open = async (options = ""): Promise<pg.Client> => {
    const client = new pg.Client({ connectionString: shards.url, options }).on("error", () => undefined);
    await client.connect();
    t.teardown(() => client.end().catch(() => undefined));
    return client;
  };
  await shards.sql("create table marks (id int, n int); select quorate.shard_table('marks', 'id')");
  await shards.sql("insert into marks values (1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0), (8, 0)");
  const [writer, reader, listener] = [await open(), await open(current), await open()];
  const sum = async (client: pg.Client) => (await client.query("select sum(n)::int from marks")).rows[0].sum;
  const stale: string[] = [];
  let onFollowers = 0;
  for (let n = 1; n <= 40; n++) {
    await writer.query("update marks set n = $1", [n]);
    const one = "select n, pg_is_in_recovery() as follows from marks where id = $1";
    const [[row], all] = [(await reader.query(one, [1 + (n % 8)])).rows, await sum(reader)];
    onFollowers += Number(row.follows);
    stale.push(...(row.n === n && all === 8 * n ? [] : [`${row.n} and ${all} after ${n}`]));
  }
  t.same(stale, []);
  t.ok(onFollowers > 0, `${onFollowers} reads on followers`);

  const heard: unknown[] = [];
  listener.on("notification", ({ payload }) => heard.push(payload));
  await listener.query("listen news");
  // The only listener would keep its connection.
  await (await open()).query("listen news");
  const parked = `select from pg_stat_activity where application_name = 'quorate listeners'
    and not exists (select from pg_stat_activity where query ilike 'listen%news%' and application_name <> 'quorate listeners')`;
  for (const round of ["1", "2"]) {
    await poll(async () => (await shards.query("s1", parked)).length > 0, { what: "parking", ...patiently });
    await writer.query(`notify news, '${round}'`);
    await poll(() => heard.includes(round), { what: "the notification", ...patiently });
    t.equal(await sum(listener), 320, "it reads all shards");
    await sleep(parkedAgainMs);
  }
  await listener.query("begin; update marks set n = 0; notify news, '3'; commit");
  await poll(() => heard.includes("3"), { what: "its own notification", ...patiently });
  t.same(heard, ["1", "2", "3"]);
});
