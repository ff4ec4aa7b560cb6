// needs: postgres
/**
 * An election needs only intact WAL (I8). Each state of docs/internals/protocol.md#what-an-election-needs is one in which a server with good data can't
 * do something else, and is tried on the candidate, on both followers, and on all three nodes.
 */
import { chmod } from "node:fs/promises";
import path from "node:path";
import { poll } from "@quorate/common";
import { type Cluster, expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import pg from "pg";
import { type Test, test } from "tap";

const maxSenders = 10;
const settings = ["autovacuum = off", `max_wal_senders = ${maxSenders}`];

type Undo = () => Promise<unknown>;

type State = {
  readonly name: string;
  /** What the old leader has begun. All nodes replay it. */
  readonly onLeader?: string;
  /** Whether a node gets into the state by a restart. */
  readonly restarts?: boolean;
  readonly enter?: (server: Server) => Promise<Undo>;
  /** The control: how a new session fails there. */
  readonly refusal?: RegExp;
  readonly afterwards?: string;
};

const manySavepoints = `begin; do $$ begin for i in 1..70 loop
  begin insert into unfinished values (i); exception when unique_violation then null; end; end loop; end $$`;

function clientOf(server: Server, more: object = {}): pg.Client {
  const client = new pg.Client({ host: server.socketDirectory, port: 5432, user: "postgres", ...more });
  client.on("error", () => undefined);
  return client;
}

const drop = (client: pg.Client): void => void client.connection.stream.destroy();

/** Opens connections until one is refused. */
async function takeAll(server: Server, more: object): Promise<Undo> {
  const clients: pg.Client[] = [];
  for (;;) {
    const client = clientOf(server, more);
    const error = await client.connect().then(
      () => undefined,
      (refused: pg.DatabaseError) => refused,
    );
    if (error?.code === "53300") {
      return async () => clients.forEach(drop);
    }
    if (error !== undefined) {
      throw error;
    }
    clients.push(client);
  }
}

async function fillLockTable(server: Server): Promise<Undo> {
  const client = await server.connect();
  await client.query("select pg_advisory_lock(g) from generate_series(1, 1000000) g").catch(() => undefined);
  return () => client.end();
}

const states: readonly State[] = [
  {
    name: "hot standby waits for a transaction with many savepoints",
    onLeader: manySavepoints,
    restarts: true,
    refusal: /not yet accepting connections/,
  },
  {
    name: "hot standby waits for such a transaction that is prepared",
    onLeader: `${manySavepoints}; prepare transaction 'many'`,
    restarts: true,
    refusal: /not yet accepting connections/,
    afterwards: "rollback prepared 'many'",
  },
  {
    name: "a transaction of the old leader has locked pg_authid",
    onLeader: "begin; lock table pg_authid",
    refusal: /timeout/,
  },
  { name: "the lock table is full", refusal: /out of shared memory/, enter: fillLockTable },
  {
    name: "pg_authid can't be read",
    restarts: true,
    refusal: /Permission denied/,
    async enter(server) {
      const file = path.join(server.data, "global/1260");
      await chmod(file, 0);
      return () => chmod(file, 0o600);
    },
  },
  { name: "all connections are taken", refusal: /too many clients/, enter: (server) => takeAll(server, {}) },
  {
    name: "other programs take all WAL senders",
    enter: (server) => takeAll(server, { replication: "true" }),
  },
];

async function refusalOf(server: Server): Promise<string> {
  const client = clientOf(server, { connectionTimeoutMillis: 1_000 });
  return await client
    .connect()
    .then(() => "none", String)
    .finally(() => drop(client));
}

/** Only the control socket is sure to answer. */
async function untilReplayed(follower: Server, leader: Server): Promise<void> {
  const { commitLsn } = await leader.status();
  const end = (text: string | null | undefined): bigint =>
    (text ?? "0/0").split("/").reduce((sum, part) => (sum << 32n) + BigInt(`0x${part}`), 0n);
  await follower.untilStatus(
    `replay up to ${commitLsn}`,
    ({ appliedLsn }) => end(appliedLsn) >= end(commitLsn),
  );
}

class Story {
  readonly cluster: Cluster;
  /** The leader comes first. */
  nodes: [Server, Server, Server];
  term = 2;
  acknowledged = 0;

  constructor(cluster: Cluster) {
    this.cluster = cluster;
    this.nodes = cluster.servers as [Server, Server, Server];
  }

  async play(t: Test, state: State, count: number): Promise<void> {
    const [old, candidate, source] = this.nodes;
    const affected = [candidate, source, old].slice(0, count);
    const writer = await this.#begin(state);
    const undo: Undo[] = [];
    const enter = async (server: Server): Promise<void> => {
      if (state.enter !== undefined) {
        if (state.restarts !== true) {
          await server.untilValue("select 1", "1");
        }
        undo.push(await state.enter(server));
      }
    };
    for (const server of affected.filter((each) => each !== old)) {
      if (state.restarts === true) {
        await server.kill9();
      }
      await enter(server);
      if (state.restarts === true) {
        await server.start();
        await this.cluster.follow(server.id, old.id, this.term);
        await untilReplayed(server, old);
      }
    }

    // The candidate misses the last commit, so the other follower must serve a fetch.
    this.term += 1;
    expectOk(await candidate.ask({ cmd: "fence", term: this.term }));
    await writer.query("insert into t values (1)");
    this.acknowledged += 1;
    await old.kill9();
    if (affected.includes(old) && state.restarts === true) {
      await enter(old);
      await old.start();
    } else if (affected.includes(old)) {
      await old.start();
      await enter(old);
    }
    if (affected.includes(old)) {
      // Orchestrators tell only a fenced node whom to follow.
      await old.untilStatus("fenced", (status) => status.state === "fenced");
    }
    for (const server of state.refusal === undefined ? [] : affected) {
      const isRefused = async () => state.refusal?.test(await refusalOf(server));
      await poll(isRefused, { what: `${server.id} to refuse sessions`, timeoutMs: 30_000 });
    }

    const { position } = expectOk(await source.ask({ cmd: "fence", term: this.term }));
    const conninfo = source.conninfoFor(candidate.id);
    const fetch = { cmd: "fetch", term: this.term, from: source.id, conninfo, target: position };
    expectOk(await candidate.ask({ ...fetch, timeoutMs: 20_000 }));
    await this.cluster.lead(
      candidate.id,
      this.term,
      majority,
      affected.includes(old) ? [source.id, old.id] : [source.id],
    );

    for (const each of undo) {
      await each();
    }
    await candidate.untilValue("select count(*) from t", String(this.acknowledged));
    t.equal(
      await candidate.value("select count(*) from unfinished"),
      "0",
      "a leader with every commit and no more",
    );
    if (state.afterwards !== undefined) {
      await candidate.sql(state.afterwards);
    }
    if (!affected.includes(old)) {
      await old.start();
      await this.cluster.follow(old.id, candidate.id, this.term);
    }
    await candidate.sql("checkpoint"); // tells the others which transactions run
    for (const server of [source, old]) {
      await server.untilValue("select count(*) from t", String(this.acknowledged));
    }
    this.nodes = [candidate, source, old];
  }

  /** The state's transaction stays open over a checkpoint, from which each node will start. Returns a session on the leader. */
  async #begin({ onLeader }: State): Promise<pg.Client> {
    const [leader] = this.nodes;
    const sessions = await Promise.all(this.nodes.map((server) => server.connect()));
    const [writer, ...others] = sessions as [pg.Client, pg.Client, pg.Client];
    // Afterwards they need no catalog that the transaction may lock.
    await writer.query("begin; insert into t values (0); rollback");
    await Promise.all(sessions.map((each) => each.query("checkpoint")));
    if (onLeader !== undefined) {
      await (await leader.connect()).query(onLeader);
      await writer.query("checkpoint");
      for (const follower of this.nodes.slice(1)) {
        await untilReplayed(follower, leader);
      }
      await Promise.all(others.map((each) => each.query("checkpoint")));
    }
    await Promise.all(others.map((each) => each.end()));
    return writer;
  }
}

test("a cluster that has its data gets a leader", { timeout: 600_000, bail: true }, async (t) => {
  const story = new Story(await threeNodes(t, majority, settings));
  await story.nodes[0].sql("create table unfinished (a int)");
  for (const state of states) {
    for (const count of [1, 2, 3]) {
      await t.test(`${state.name}, on ${count} of 3 nodes`, (sub) => story.play(sub, state, count));
    }
  }
});

test("the WAL senders of members", async (t) => {
  const cluster = await threeNodes(t, majority, settings);
  const leader = cluster.node("n1");
  const users = "select string_agg(usename, ' ') from pg_stat_replication";
  t.equal(await leader.value(users), "postgres postgres", "are shown with their role");

  const member = clientOf(leader, { replication: "true", options: "-cquorate.member=on" });
  await member.connect();
  t.equal(await leader.value("select count(*) from quorate.followers"), "2", "a login alone is no follower");
  t.equal((await leader.status()).followers.length, 2);
  await t.rejects(member.query("SHOW data_directory"), /cannot read pg_class/, "can't read a catalog");

  await leader.untilValue("select count(*) from pg_stat_activity where backend_type = 'walsender'", "2");
  await takeAll(leader, { replication: "true" });
  const senders = await leader.value("select count(*) from pg_stat_replication");
  t.equal(senders, String(maxSenders), "leave all others to other programs");
  await cluster.node("n2").kill9();
  await leader.untilValue("select count(*) from pg_stat_replication", String(maxSenders - 1));
  const stranger = clientOf(leader, { replication: "true" });
  await t.rejects(stranger.connect(), /reserved for the other nodes/, "are kept while a member is away");
  const observer = clientOf(leader, { replication: "true", options: "-cquorate.observer=on" });
  await t.rejects(observer.connect(), /reserved for the other nodes/, "also from observers");
});

test("a follower whose sessions have filled the lock table replays after a restart", async (t) => {
  const cluster = await threeNodes(t, majority, settings);
  const [leader, follower] = cluster.servers as [Server, Server];
  await fillLockTable(follower);
  await leader.sql("truncate t; insert into t values (1)");
  await follower.exited();
  t.match(await follower.log(), /startup FATAL: +out of shared memory/);
  await follower.start();
  await cluster.follow(follower.id, leader.id, 2);
  await follower.untilValue("select count(*) from t", "1");
});
