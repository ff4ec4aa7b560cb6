/** Two shards without a gateway: the databases s1 (home) and s2 of one raw server. They belong to the user "app". */

import { type Cluster, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import type pg from "pg";
import type { Test } from "tap";

/** Integer keys whose rows belong on each shard. */
export const keyOn = { s1: 1, s2: 2 } as const;

const asText = { getTypeParser: () => (value: string | null) => value } as unknown as pg.CustomTypesConfig;

export class Session {
  readonly client: pg.Client;

  constructor(client: pg.Client) {
    this.client = client;
  }

  /** The rows of the last statement. */
  async run(text: string): Promise<string[][]> {
    const results = await this.client.query<string[]>({ text, rowMode: "array", types: asText });
    return [results].flat().at(-1)?.rows ?? [];
  }

  async value(text: string): Promise<string | undefined> {
    return (await this.run(text))[0]?.[0];
  }

  /** The SQLSTATE, or "ok". Nothing stays. */
  async attempt(text: string): Promise<string> {
    await this.run("begin");
    try {
      await this.run(text);
      return "ok";
    } catch (error) {
      return (error as pg.DatabaseError).code ?? String(error);
    } finally {
      await this.run("rollback");
    }
  }
}

export const forAll = (text: string): string => `set local quorate.everywhere = on; ${text}`;

/** What differs between the stored descriptions of relations and the catalogs. For a superuser. Null: nothing. */
export const outdatedSql = `set search_path = pg_catalog;
  with now as (
    select d.relation, (select e.entry from quorate.map_entries e where e.oid = d.relation),
      ('x' || encode(sha256(textsend(string_agg(d.line, ' ' order by d.line collate "C"))), 'hex'))::bit(256) as lines_hash
    from quorate.definitions_of((select quorate.all_relations())) d group by 1)
  select string_agg(what, ', ') from (
    select relation::regclass::text as what from now full join quorate.described was using (relation)
    where (now.entry, now.lines_hash) is distinct from (was.entry, was.lines_hash)
    union all
    select 'the sums' from quorate.described_sums s
    where (s.entry_hash, s.lines_hash) <> (select bit_xor(entry_hash), bit_xor(lines_hash) from quorate.described)) found
  where exists (select from quorate.described_sums)`;

export async function connectTo(server: Server, shard: string, user = "app"): Promise<Session> {
  const session = new Session(await server.connect(oneShard, shard));
  await session.run(`set session authorization ${user}`);
  return session;
}

export type Shards = {
  readonly cluster: Cluster;
  readonly server: Server;
  readonly identifier: string;
  readonly s1: Session;
  readonly s2: Session;
  /** As a gateway runs definitions. It fails if they differ afterwards. */
  everywhere(text: string): Promise<void>;
};

export async function startShards(t: Test): Promise<Shards> {
  const cluster = await makeCluster({ nodes: 1 });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  await server.sql("create role app; create role stranger");
  const identifier = (await server.value("select system_identifier from pg_control_system()")) ?? "";
  const open = async (name: string): Promise<Session> => {
    await server.sql(`create database ${name} owner app`);
    const admin = await connectTo(server, name, "postgres");
    // The session is older than the shard, and must learn of it.
    const session = await connectTo(server, name);
    await admin.run("create extension quorate");
    await session.run("select quorate.map()");
    await admin.run(`select quorate.init_shard('${name}', 's1', '{s1,s2}', '{${identifier},${identifier}}')`);
    return session;
  };
  const [s1, s2] = [await open("s1"), await open("s2")];
  const inspector = await connectTo(server, "s1", "postgres");
  const everywhere = async (text: string): Promise<void> => {
    const lease = `set local quorate.next_oid = ${await s1.value("select quorate.lease_oids()")}`;
    const define = (session: Session) =>
      session.value(forAll(`${lease}; ${text}; select quorate.definitions_digest()`));
    if ((await define(s1)) !== (await define(s2))) {
      throw new Error(`the definitions differ after: ${text}`);
    }
    const outdated = await inspector.value(outdatedSql);
    if (outdated !== null) {
      throw new Error(`${outdated} should have been described again after: ${text}`);
    }
  };
  return { cluster, server, identifier, s1, s2, everywhere };
}
