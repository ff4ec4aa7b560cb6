// needs: postgres
/** Logins and work for the tenants of one shard while another one hangs or is down, and what keeps a request on one shard. */
import { descendants, poll, sendSignal } from "@quorate/common";
import type pg from "pg";
import t, { type Test } from "tap";
import { HomeRoles, OtherDirectory } from "../src/logins/home-roles.ts";
import type { SettableLeaderSource } from "../src/route/leader-source.ts";
import { startTestGateway, type TestGateway } from "./lib/gateway.ts";
import { startShards } from "./lib/shards.ts";

const shards = await startShards(t, { config: { pool: { waitMs: 120_000 } } });
type Server = (typeof shards.servers)[number];
const [home, s2] = shards.servers as [Server, Server];
const patience = { what: "the gateway to ask", timeoutMs: 120_000 };

const value = async (client: pg.Client, text: string, values?: unknown[]): Promise<unknown> =>
  [await client.query({ text, rowMode: "array", ...(values && { values }) })].flat().at(-1)?.rows[0]?.[0];

// Tenant 1 is at home, and tenant 2 on s2.
const admin = await shards.client();
t.teardown(() => admin.end());
await admin.query(`create table users (id int primary key, name text unique, last_login_at timestamptz);
  create table notes (id int primary key, user_id int not null references users, body text);
  create table kinds (id int primary key, uses int);
  select quorate.shard_table('users', 'id'), quorate.shard_table('notes', 'user_id'), quorate.reference_table('kinds')`);
await admin.query(`insert into users values (1, 'a'), (2, 'b'); insert into kinds values (1, 0);
  insert into notes values (10, 1, 'at home'), (20, 2, 'on s2'); grant all on users, notes, kinds to public`);
for (const role of ["known", "unseen", "changed", "locked", "only_home", "in_doubt"]) {
  await admin.query(`create role ${role} login password 'secret'`);
}

async function startGateway(t: Test, waitMs = 120_000): Promise<TestGateway> {
  const gateway = await startTestGateway(shards.addresses.server, {
    ...shards.addresses,
    authentication: { method: "scram", keepMs: 0 },
    pool: { waitMs },
    limits: { loginTimeoutMs: 120_000 },
    metrics: { port: 0 },
  });
  t.teardown(() => gateway.close());
  return gateway;
}

const logIn = (gateway: TestGateway, user: string, password = "secret"): Promise<pg.Client> =>
  gateway.client({ user, password, database: "app" });

/** The SQLSTATE of a login. */
const outcomeOf = (login: Promise<pg.Client>): Promise<string | undefined> =>
  login.then(
    (client) => client.end().then(() => "accepted"),
    ({ code }: pg.DatabaseError) => code,
  );

/** What an application does for one request. */
async function request(client: pg.Client, user: number): Promise<unknown[]> {
  await client.query("select 1");
  await client.query("begin");
  await client.query("set local statement_timeout = '200s'");
  await client.query("update users set last_login_at = now() where id = $1", [user]);
  const body = await value(client, "select body from notes where user_id = $1", [user]);
  await client.query("commit");
  return [body, await value(client, "select count(*)::int from kinds")];
}

async function worksFor(
  t: Test,
  gateway: TestGateway,
  role: string,
  user: 1 | 2,
  what: string,
): Promise<void> {
  const client = await logIn(gateway, role);
  t.same(await request(client, user), [user === 1 ? "at home" : "on s2", 1], what);
  await client.end();
}

/** Stops all processes of the server. Returns what lets them continue. */
function freeze(t: Test, server: Server): () => void {
  process.kill(server.pid(), "SIGSTOP");
  let pids = [server.pid(), ...descendants(server.pid()).map(({ pid }) => pid)];
  const signal = (name: NodeJS.Signals): void => pids.forEach((pid) => void sendSignal(pid, name));
  const thaw = (): void => {
    signal("SIGCONT");
    pids = [];
  };
  signal("SIGSTOP");
  t.teardown(thaw);
  return thaw;
}

t.test("a request that writes a sharded table of users commits on one shard", async (t) => {
  const { shardCommits } = shards.gateway.worker.shared.tally;
  const positions = () => shards.onEach("select pg_snapshot_xmax(pg_current_snapshot())::text::int");
  const [before, idsBefore] = [shardCommits.committed, await positions()];
  for (let round = 0; round < 10; round++) {
    await request(admin, 2);
  }
  const [atHome = 0, away = 0] = (await positions()).map((id, at) => Number(id) - Number(idsBefore[at]));
  t.equal(shardCommits.committed, before);
  // Autovacuum may use a few ids, too.
  t.ok(away >= 10 && atHome < 10, "only s2 has used an id for each", { atHome, away });
  await admin.query("update kinds set uses = uses + 1");
  t.equal(shardCommits.committed, before + 1, "control: a reference table commits on all");
});

t.test("if the table of tenants is sharded, only a foreign key places a new table", async (t) => {
  await admin.query("create table linked (id int primary key, owner int not null references users)");
  await admin.query("create table named (id int primary key, user_id int not null)");
  for (const table of ["linked", "named"]) {
    await admin.query(`insert into ${table} values (1, 1), (2, 2)`);
  }
  t.same(await shards.onEach("select count(*)::int from linked"), [1, 1]);
  t.same(
    await shards.onEach("select count(*)::int from quorate.tables where relation = 'named'::regclass"),
    [0, 0],
  );
});

t.test("a dry run calls a change of keys an obstacle only in a deferred trigger", async (t) => {
  await admin.query(`create table carts (id int primary key, k int not null);
    create function choose() returns trigger language plpgsql as 'begin new.k := new.id; return new; end';
    create trigger choose before insert on carts for each row execute function choose();
    create function give(cart int) returns void language sql as 'update carts set k = 3 - k where id = cart';
    create function late() returns trigger language plpgsql as 'begin update carts set k = 1 where id = 0; return null; end'`);
  const direct = await home.connect("", "app");
  const dryRun = () => direct.query(`select quorate.plan_move('{"carts": {"key": "k"}}')`);
  await t.resolves(dryRun());
  await admin.query(
    "create constraint trigger late after insert on carts initially deferred for each row execute function late()",
  );
  await t.rejects(dryRun(), /"late" on public.carts would update the key/);
  await admin.query("drop function late cascade");
  await admin.query("select quorate.shard_table('carts', 'k')");
  await admin.query("insert into carts values (1, 1), (2, 1); select give(1)");
  t.same(await shards.onEach("select count(*)::int from carts"), [0, 2], "the code that has passed works");
});

t.test("EXPLAIN ANALYZE and the statistics count calls", async (t) => {
  await admin.query(`create function touch(times int) returns void language plpgsql
    as 'begin for n in 1..times loop update notes set body = body where user_id = 2; end loop; end'`);
  const explained = async (format: string, times: number): Promise<unknown[]> =>
    (await admin.query(`explain (analyze, format ${format}) select touch(${times})`)).rows.flatMap(
      Object.values,
    );
  t.match((await explained("text", 3)).slice(-2), [/^Shard Calls: 3$/, /^Execution Time/]);
  t.match(await explained("json", 3), [[{ "Shard Calls": 3 }]]);
  t.match(await explained("yaml", 3), [/\n {2}Shard Calls: 3\n {2}Execution Time/]);
  t.match(await explained("xml", 3), [/<Shard-Calls>3<\/Shard-Calls>\n +<Execution-Time>/]);
  t.notMatch((await explained("text", 0)).join(), /Shard Calls/);
  await admin.query("select touch(4)");
  const operator = await shards.gateway.client({ database: shards.gateway.worker.config.admin.database });
  const { rows } = await operator.query("show queries").finally(() => operator.end());
  t.equal(Number(rows.find(({ query }) => /^select touch/i.test(query))?.shard_calls), 4);
});

t.test("while home hangs", async (t) => {
  const reads = t.capture(HomeRoles.prototype, "read", HomeRoles.prototype.read);
  const finds = t.capture(OtherDirectory.prototype, "find", OtherDirectory.prototype.find);
  /** Waits until another shard has been asked twice, so its first answer hasn't ended the login. */
  const waitsForHome = (user: string) =>
    poll(() => finds.calls.filter(({ args }) => args[0] === user).length >= 2, patience);
  const running = await startGateway(t);
  await worksFor(t, running, "known", 2, "control");
  await admin.query("alter role changed password 'other'; alter role locked nologin");
  await admin.query("alter table notes add column later int"); // this gateway's map is now outdated
  await home.sql("alter role only_home nologin");
  reads();
  await poll(() => reads.calls.length >= 2, patience);

  let thaw = freeze(t, home);
  await worksFor(t, running, "unseen", 2, "a role that this gateway has never seen");
  await worksFor(t, running, "known", 2, "one that has connections at home");
  const refusals = [logIn(running, "changed"), logIn(running, "locked"), logIn(running, "nobody")];
  t.same(await Promise.all(refusals.map(outcomeOf)), ["28P01", "28000", "28P01"]);
  t.equal(await outcomeOf(logIn(running, "changed", "other")), "accepted");
  const onlyHome = outcomeOf(logIn(running, "only_home"));
  await waitsForHome("only_home");

  const fresh = await startGateway(t);
  const early = await logIn(fresh, "unseen");
  t.same(await request(early, 2), ["on s2", 1], "on a gateway that has just started");
  t.equal(await outcomeOf(logIn(fresh, "changed")), "28P01");
  thaw();
  t.equal(await onlyHome, "28000", "a role that was locked only at home");
  await worksFor(t, fresh, "unseen", 1, "home is back");
  t.same(await request(early, 1), ["at home", 1], "also for a session that began without it");
  await early.end();

  // Home has decided a change of a password, which s2 has only prepared.
  await home.sql("alter role in_doubt password 'other'");
  await s2.sql("begin; alter role in_doubt password 'other'; prepare transaction 'undecided'");
  thaw = freeze(t, home);
  const inDoubt = outcomeOf(logIn(await startGateway(t), "in_doubt"));
  await waitsForHome("in_doubt");
  thaw();
  t.equal(await inDoubt, "28P01", "a password whose change is in doubt");
  await s2.sql("rollback prepared 'undecided'");
});

t.test("while another shard hangs", async (t) => {
  const thaw = freeze(t, s2);
  await worksFor(t, await startGateway(t), "known", 1, "home's tenants work");
  thaw();
});

t.test("while a shard is down", async (t) => {
  const reads = t.capture(HomeRoles.prototype, "read", HomeRoles.prototype.read);
  const gateway = await startGateway(t);
  const session = await logIn(gateway, "known");
  await request(session, 2);
  const [homes, others] = [gateway.worker.options, ...gateway.worker.options.shards].map(
    ({ leaders }) => leaders as SettableLeaderSource,
  ) as [SettableLeaderSource, SettableLeaderSource];
  const { view } = others;
  others.set({ ...view, leader: undefined });
  t.same(await request(session, 1), ["at home", 1], "a session that has last used that shard goes on");
  others.set(view);

  await poll(() => reads.calls.length >= 2, patience); // the first reading has ended
  await t.test("the statistics views need home, and the error says how to read those of s2", async (t) => {
    const impatient = await startGateway(t, 3_000);
    const client = await poll(() => logIn(impatient, "known").catch(() => undefined), patience);
    const leaders = impatient.worker.options.leaders as SettableLeaderSource;
    const sessions = "select count(*) from pg_stat_activity";
    leaders.set({ ...leaders.view, leader: undefined });
    await t.rejects(client.query(sessions), { code: "57P03", hint: /try again\..* SET quorate\.shard/ });
    for (const text of ["set quorate.shard = 's2'", sessions]) {
      await poll(() => client.query(text).catch(() => false), patience);
    }
    await client.end();
  });

  await home.kill9();
  await worksFor(t, gateway, "unseen", 2, "home's machine is lost, and still counts as its leader");
  homes.set({ ...homes.view, leader: undefined });
  await worksFor(t, gateway, "known", 2, "home has no leader");
  t.same(await request(session, 2), ["on s2", 1], "a session that has last used home goes on");
  const health = async (path: string): Promise<number> =>
    (await fetch(`http://127.0.0.1:${gateway.metricsPort}${path}`)).status;
  t.same([await health("/health"), await health("/health/any-shard")], [503, 200]);
  others.set({ ...view, leader: undefined });
  t.equal(await health("/health/any-shard"), 503, "no shard has a leader");
  others.set(view);
  await worksFor(t, await startGateway(t), "known", 2, "on a gateway that has just started");
  await session.end();
});
