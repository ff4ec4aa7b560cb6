// needs: postgres
import t from "tap";
import { startShards } from "./lib/shards.ts";

const { client, servers } = await startShards(t, { config: { pool: { size: 2 } } });
const owner = await client();
await owner.query("create table t (id int primary key); select quorate.shard_table('t', 'id')");
await owner.query("insert into t values (1), (2)"); // key 1 is on s1, and key 2 on s2

async function onBoth(session: typeof owner, name: string): Promise<unknown[]> {
  const found: unknown[] = [];
  for (const id of [1, 2]) {
    const { rows } = await session.query(
      `select current_setting('${name}', true) as v from t where id = ${id}`,
    );
    found.push(rows[0].v);
  }
  return found;
}

for (const isPinned of [false, true]) {
  await t.test(`a custom setting that one shard has had is empty on all, pinned: ${isPinned}`, async (t) => {
    const [session, stranger] = [await client(), await client()];
    await session.query(isPinned ? "set role app" : "");
    for (const id of [1, 2]) {
      const name = `my.on${id}`;
      t.same(await onBoth(session, name), [null, null]);
      await session.query(`select set_config('${name}', 'a', true) from t where id = ${id}`);
      t.same(await onBoth(stranger, name), [null, null]);
      t.same(await onBoth(session, name), ["", ""]);
    }
    await Promise.all([session.end(), stranger.end()]);
  });
}

await t.test("a shard that a session reaches later has the defaults of its login", async (t) => {
  const setDefault = (value: string) =>
    Promise.all(servers.map((server) => server.sql(`alter role app set my.tenant = '${value}'`)));
  await setDefault("old");
  const before = await client();
  await setDefault("new");
  const after = await client();
  t.same(await onBoth(after, "my.tenant"), ["new", "new"]);
  t.same(await onBoth(before, "my.tenant"), ["old", "old"]);
  t.same(await onBoth(owner, "my.tenant"), [null, null]);
});

await t.test(
  "a login that no server has answered in time is routed by the present search path",
  async (t) => {
    await owner.query("create schema late; create table late.t (id int); insert into late.t values (2), (2)");
    const count = async (session: typeof owner) =>
      (await session.query("select count(*)::int from t where id = 2")).rows[0].count;
    const occupants = [await client(), await client()];
    for (const each of occupants) {
      t.equal(await count(each), 1);
      await each.query("begin; select from t");
    }
    await Promise.all(servers.map((server) => server.sql("alter role app set search_path = late")));
    const hurried = await client();
    await Promise.all(occupants.map((each) => each.query("commit")));
    t.equal(await count(hurried), 2);
    t.equal(await count(owner), 1, "an older session keeps its path");
  },
);
