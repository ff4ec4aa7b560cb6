/** A change of definitions in one transaction, on all shards if there are any. It follows the rules that gateways follow. */
import { randomBytes } from "node:crypto";
import type { ShardName } from "@quorate/sharding/map.ts";
import type pg from "pg";
import { connect, type Server, scoped } from "../server.ts";
import { isSharded, shardsOf } from "../shards/catalog.ts";
import { commitOverShards } from "../shards/commit.ts";

/** Clients queue behind its locks, so it gives up soon. Autovacuum gives way only after `deadlock_timeout`. */
const limitsSql = `set local lock_timeout = '200ms'; set local deadlock_timeout = '10ms';
  set local idle_in_transaction_session_timeout = '10s'; set local client_min_messages = warning`;

/** Runs `work` on all servers at once. */
export type OnEach = (work: (session: pg.Client) => Promise<unknown>) => Promise<unknown>;

/** No other such change runs meanwhile. `change` returns false if there is nothing to commit. */
export function define(
  own: Server,
  shard: (name: ShardName) => Server,
  signal: AbortSignal,
  change: (home: pg.Client, onEach: OnEach) => Promise<boolean>,
): Promise<void> {
  return scoped(signal, async (signal) => {
    const home = await connect(own, signal);
    if (!(await isSharded(home))) {
      // This lock keeps out no application, and no application can take it.
      await home.query(`begin; ${limitsSql}; lock pg_event_trigger in share update exclusive mode`);
      await home.query((await change(home, (work) => work(home))) ? "commit" : "rollback");
      return;
    }
    await home.query("begin; select from quorate.shard for update");
    const shards = await shardsOf(home);
    const sessions = [
      home,
      ...(await Promise.all(shards.slice(1).map((name) => connect(shard(name), signal)))),
    ];
    const onEach = <T>(work: (session: pg.Client) => Promise<T>): Promise<T[]> =>
      Promise.all(sessions.map(work));
    const [{ oid }] = (await home.query("select quorate.lease_oids() as oid")).rows;
    const settings = `${limitsSql}; set local quorate.everywhere = on; set local quorate.next_oid = ${oid}`;
    await onEach((session) => session.query(session === home ? settings : `begin; ${settings}`));
    if (!(await change(home, onEach))) {
      await onEach((session) => session.query("rollback"));
      return;
    }
    const digests = await onEach((session) => session.query("select quorate.definitions_digest() as digest"));
    if (new Set(digests.map(({ rows }) => rows[0].digest)).size > 1) {
      throw new Error("the shards would have different definitions");
    }
    await commitOverShards(sessions, { id: randomBytes(16).toString("hex"), shards });
  });
}
