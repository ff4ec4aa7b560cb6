// needs: postgres
/** A read on a follower, at the levels `current` and `session`, shows the whole of a commit that its client has seen (S8). */
import { poll } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import type pg from "pg";
import { test } from "tap";
import { SettableLeaderSource } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";

test("reads on the follower of a shard", async (t) => {
  const { servers, addresses } = await startRawShards(t, 2, []);
  const home = servers[0] as (typeof servers)[0];
  // All test servers are copies of one data directory, so this one can follow home.
  const cluster = await makeCluster({
    nodes: 2,
    settings: ["fsync = off", "max_prepared_transactions = 50"],
  });
  t.teardown(() => cluster.dispose());
  const follower = cluster.node("n2");
  await follower.start();
  await follower.ask({ cmd: "fence", term: 2 });
  await follower.ask({ cmd: "follow", term: 2, leader: "n1", conninfo: home.conninfoFor("n2") });

  const at = (node: string, host: string) => ({ node, term: 2, host, port: 5432 });
  const leaders = new SettableLeaderSource({
    leader: at("n1", home.socketDirectory),
    holding: false,
    followers: [
      { ...at("n2", follower.socketDirectory), zone: "", appliedLsn: 0n, lagBytes: 0, seenAtMs: Date.now() },
    ],
  });
  const gateway = await startTestGateway(
    addresses.server,
    { ...addresses, reads: { waitMs: 2_000 } },
    leaders,
  );
  t.teardown(() => gateway.close());
  const client = (level: string) =>
    gateway.client({ user: "app", database: "app", options: `-cquorate.read=${level}` });
  const writer = await client("leader");
  await writer.query("create table t (k int, id int); select quorate.shard_table('t', 'k')");
  const atHome = await home.connect("", "app");
  const untilReplayed = async (): Promise<void> => {
    const lsn = await home.value("select pg_current_wal_lsn()");
    await follower.untilValue(`select pg_last_wal_replay_lsn() >= '${lsn}'`, "t");
  };
  await untilReplayed();

  // The key 1 is at home, and 4 isn't.
  const read = async (reader: pg.Client, k: number, id: number) => {
    const text = `select count(*)::int as n, pg_is_in_recovery() as follows from t where k = ${k} and id = ${id}`;
    return (await reader.query(text)).rows[0] as { n: number; follows: boolean };
  };
  const onFollower = (reader: pg.Client) =>
    poll(async () => (await read(reader, 1, 0)).follows, {
      what: "a read on the follower",
      timeoutMs: 60_000,
    });
  /** The other shard has committed its part, and home's is only prepared. */
  const halfCommit = async (id: number): Promise<void> => {
    await atHome.query(`begin; insert into t values (1, ${id}); prepare transaction 'quorate:part'`);
    await writer.query(`insert into t values (4, ${id})`);
  };
  const finish = () => atHome.query("commit prepared 'quorate:part:by:1'");
  const isWaiting = async () => (await atHome.query("select from pg_locks where not granted")).rowCount !== 0;

  let id = 0;
  for (const level of ["current", "session"]) {
    await t.test(level, async (t) => {
      const reader = await client(level);
      await onFollower(reader);
      await halfCommit(++id);
      await untilReplayed();
      t.equal((await read(reader, 4, id)).n, 1, "the client sees one part");
      let hasEnded = false;
      const other = read(reader, 1, id).finally(() => {
        hasEnded = true;
      });
      await poll(async () => hasEnded || (await isWaiting()), { what: "a wait", timeoutMs: 60_000 });
      t.equal((await read(await client(level).then(seeOtherShard), 1, 0)).n, 0, "other rows can be read");
      await finish();
      t.equal((await other).n, 1, "and then the other part");

      await onFollower(reader);
      await follower.sql("select pg_wal_replay_pause()");
      await follower.untilValue("select pg_get_wal_replay_pause_state()", "paused");
      await halfCommit(++id);
      await finish();
      await read(reader, 4, id);
      t.equal((await read(reader, 1, id)).n, 1, "also if the follower hasn't heard of that part");
      await follower.sql("select pg_wal_replay_resume()");
      await t.resolves(onFollower(reader), "the follower answers again");
    });
  }

  async function seeOtherShard(reader: pg.Client): Promise<pg.Client> {
    await read(reader, 4, 0);
    return reader;
  }

  await t.test("control: an eventual read doesn't wait", async (t) => {
    const reader = await client("eventual");
    await halfCommit(++id);
    t.same(await read(reader, 1, id), { n: 0, follows: true });
    await finish();
  });
});
