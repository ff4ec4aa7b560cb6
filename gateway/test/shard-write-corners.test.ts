// needs: postgres
/** Writes whose triggers or foreign keys need other shards give the rows and the errors of one server. */
import { test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { type Step, startTwins } from "./lib/twins.ts";

test("writes that need other shards", async (t) => {
  const { same, errorsOf, updateEach } = await startTwins(t);
  await same(t, [
    `create table parents (k int not null, id int primary key, n int);
     create table children (k int not null, id int, parent int references parents)`,
  ]);
  const placing = `select quorate.shard_table('parents', 'k'), quorate.shard_table('children', 'k');
    select quorate.far_foreign_key('children', 'children_parent_fkey')`;
  t.equal(await errorsOf(placing), "");
  await same(t, ["insert into parents values (1, 1, 0), (2, 2, 0), (4, 3, 0)"]);

  await t.test("the unnamed portal keeps its rows on the fast path, too", async (t) => {
    await same(t, ["insert into children values (2, 1, 2), (2, 2, 2), (2, 3, 2)"]);
    const write = "update children set parent = 3 where k = $1 returning parent";
    const inParts: Step[] = [
      "begin",
      [wire.parse("", write), wire.bind("", "", ["2"]), wire.execute("", 1), wire.sync()],
      [wire.describe("P", ""), wire.execute("", 1), wire.execute(""), wire.sync()],
      "rollback",
    ];
    // The fast path takes a statement only when it has seen it before.
    await same(t, [inParts, inParts, inParts, inParts].flat());
  });

  await t.test("the unnamed portal doesn't pass for drained after the gateway has replaced it", async (t) => {
    const own = [
      wire.parse("", "select id from children where k = 2"),
      wire.bind("", ""),
      wire.execute("", 1),
      wire.sync(),
    ];
    const named = [
      wire.parse("all", "select count(*) from parents"),
      wire.bind("p", "all"),
      wire.execute("p"),
      wire.sync(),
    ];
    await same(t, ["begin", "update parents set n = n", own, named]);
    t.match(await errorsOf([wire.execute(""), wire.sync()]), /C34000/);
    await same(t, ["rollback"]);
    // Here the first shard has had no request since, but its next one would bring the transaction's guards.
    const further = [wire.parse("one", "select n from parents where k = 1"), wire.bind("p", "one")];
    await same(t, ["begin", own, [...further, wire.execute("p"), wire.sync()]]);
    t.match(await errorsOf([wire.describe("P", ""), wire.sync()]), /C34000/);
    await same(t, ["rollback"]);
  });

  await t.test("a shard that has only read decides a commit without asking home for an id", async (t) => {
    const begin = "begin isolation level serializable";
    const work = [begin, "select n from parents where k = 4", "update parents set n = n where k = 2"];
    await same(t, [...work, "commit", ...work, "set transaction read only", "commit"]);
  });

  await t.test("a role needs no right on set_config() to use several shards", async (t) => {
    const on = "execute on function pg_catalog.set_config(text, text, boolean)";
    await updateEach(
      `create role clerk; grant clerk to app; grant all on public.parents to clerk; revoke ${on} from public; grant ${on} to app`,
    );
    const writes = ["update parents set n = n where k = 1", "update parents set n = n where k = 2"];
    for (const sql of [
      "begin; set local role clerk",
      ...writes,
      "select count(*) from parents",
      "rollback",
    ]) {
      t.equal(await errorsOf(sql), "", sql);
    }
    await updateEach(`grant ${on} to public`);
  });

  await t.test("a BEFORE trigger changes a row that its statement has yet to write", async (t) => {
    await same(t, [
      `create function meddle() returns trigger language plpgsql as $$ begin
         if pg_trigger_depth() = 1 and old.id = 1 then update parents set n = 7 where k = 4; end if;
         return coalesce(new, old); end $$;
       create trigger meddle before update or delete on parents for each row execute function meddle()`,
    ]);
    for (const begin of ["begin", "begin isolation level repeatable read"]) {
      const writes = ["update parents set n = n + 1", "delete from parents where id <> 2"];
      await same(
        t,
        writes.flatMap((write) => [begin, write, "rollback"]),
        writes.length,
      );
      await same(t, [
        begin,
        "update parents set n = n + 1 where id < 3",
        "select * from parents order by id",
        "rollback",
      ]);
    }
  });
});
