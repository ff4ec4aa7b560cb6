// needs: postgres
/**
 * The shards of a database and their ranges change (quorate.set_ranges, add_shard, remove_shard;
 * extension/src/sharding/catalog/map.c).
 */
import { test } from "tap";
import { connectTo, forAll, keyOn, startShards } from "../lib/shards.ts";

test("a map that changes", async (t) => {
  const { server, s1, s2, everywhere } = await startShards(t);
  await everywhere(`create table accounts (id int primary key); create table rates (id int); create schema tenant;
    select quorate.shard_table('accounts', 'id'), quorate.reference_table('rates')`);
  const [home, away] = [await connectTo(server, "s1", "postgres"), await connectTo(server, "s2", "postgres")];
  const onBoth = async (text: string): Promise<void> => {
    await home.run(text);
    await away.run(text);
  };
  const version = async () => (await s1.value("select quorate.map_version()")) ?? "";
  /** A gateway's transaction on s2 that has worked with the present map. */
  const begin = async () => s2.run(`begin; set local quorate.map = '${await version()}'; table rates`);
  const insert = (key: number) => `insert into accounts values (${key})`;

  await t.test("only a superuser sets ranges, and they must cover each hash once", async (t) => {
    t.equal(await s1.attempt("select quorate.set_ranges('{s1}', '{0}')"), "42501");
    const wrong = [
      "'{s1}', '{1}'",
      "'{s1,s2}', '{0,0}'",
      "'{s1,s1}', '{0,5}'",
      "'{s1,s9}', '{0,5}'",
      "'{s1,s2}', '{0}'",
      "'{s1,s2}', '{0,4294967296}'",
      "'{s1,s2}', '{0,null}'",
      "'{}', '{}'",
      "null, null",
    ];
    for (const values of wrong) {
      t.equal(await home.attempt(`select quorate.set_ranges(${values})`), "22023", values);
    }
    t.equal(await home.attempt("select quorate.set_ranges('{s2,s1}', '{0,5}')"), "ok");
  });

  await t.test(
    "an open transaction goes on while a shard is added, but writes no reference table",
    async (t) => {
      const old = `set local quorate.map = '${await version()}'; `;
      await begin();
      await t.resolves(s2.run(forAll("delete from rates")), "control: before");
      await onBoth("select quorate.add_shard('s3', '3')");
      await t.resolves(s2.run("table accounts; table rates"));
      await t.rejects(s2.run(forAll("delete from rates")), { code: "QR010" }, "s3's copy would stay");
      await s2.run("rollback");
      t.equal(
        await s2.attempt(old + insert(keyOn.s2)),
        "ok",
        "a new transaction can do with the old map, too",
      );
      for (const text of ["delete from rates", "truncate accounts", "create table t ()"]) {
        t.equal(await s2.attempt(old + forAll(text)), "QR010", text);
      }
      t.equal(await s1.value("select jsonb_array_length(quorate.map()->'shards')"), "3");
      t.equal(await s1.value("select jsonb_array_length(quorate.map()->'groups'->0->'ranges')"), "2");
    },
  );

  await t.test(
    "and while ranges change, until it uses a sharded table on a shard whose range has",
    async (t) => {
      await begin();
      await onBoth("select quorate.set_ranges('{s1,s3,s2}', '{0,5,2147483648}')");
      await t.resolves(s2.run("table accounts"), "s2's has stayed");
      await onBoth("select quorate.set_ranges('{s1}', '{0}')");
      await t.resolves(s2.run("table rates"));
      await t.rejects(s2.run("table accounts"), { code: "QR010" });
      await s2.run("rollback");
    },
  );

  await t.test("a shard without a range takes no row", async (t) => {
    for (const key of Object.values(keyOn)) {
      t.same([await s1.attempt(insert(key)), await s2.attempt(insert(key))], ["ok", "23514"]);
    }
  });

  await t.test("a shard that is older than the gateway's map waits for the change", async (t) => {
    for (const [end, outcome] of [
      ["rollback", "QR010"],
      ["commit", "ok"],
    ] as const) {
      const change = "select quorate.set_ranges('{s1,s2}', '{0,2147483648}')";
      await away.run(`begin; ${change}; prepare transaction 'change'`);
      const [map = 0, schema] = (await version()).split(".").map(Number);
      t.equal(await s2.attempt(`set local quorate.map = '${map - 1}.${schema}'; table accounts`), "QR010");
      const waiting = s2.attempt(`set local quorate.map = '${map + 1}.${schema}'; ${insert(keyOn.s2)}`);
      await server.untilValue("select count(*) from pg_stat_activity where wait_event = 'QuorateMap'", "1");
      await away.run(`${end} prepared 'change'`);
      t.equal(await waiting, outcome, end);
      await (end === "commit" && home.run(change));
    }
  });

  await t.test("a shard leaves only without a range or a schema, and then refuses the map", async (t) => {
    const remove = (name: string) => `select quorate.remove_shard('${name}')`;
    await t.rejects(home.run(remove("s2")), { code: "55000", message: /has a range/ });
    await onBoth("select quorate.set_ranges('{s3}', '{0}')");
    await t.rejects(home.run(remove("s1")), { code: "55000", message: /is home/ });
    await everywhere("select quorate.place_schema('tenant', 's2')");
    await t.rejects(home.run(remove("s2")), { code: "55000", message: /has the schema tenant/ });
    await everywhere("drop schema tenant");
    await onBoth(remove("s2"));
    const read = `set local quorate.map = '${await version()}'; table rates`;
    t.same([await s1.attempt(read), await s2.attempt(read)], ["ok", "QR010"]);
  });
});
