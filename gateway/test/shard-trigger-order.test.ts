/** Triggers and the actions of foreign keys, when their rows are on several shards. One plain server is the oracle. */
import { type Test, test } from "tap";
import { startTwins } from "./lib/twins.ts";

let triggers = 0;

/** They fire in the order in which they are made, and after those of foreign keys. */
const trigger = (when: string, body: string): string =>
  `create function t${++triggers + 100}() returns trigger language plpgsql as $$ begin ${body}; return coalesce(new, old); end $$;
   create trigger t${triggers + 100} ${when} execute function t${triggers + 100}()`;

const note = (what: string): string =>
  `insert into log (what) values (concat_ws(' ', tg_when, tg_table_name, pg_trigger_depth(), ${what}))`;

const logged = "select what from log order by id";

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("the order of triggers", async (t) => {
  const { same, errorsOf } = await startTwins(t);
  await same(t, [
    `create table log (id serial, what text);
     create table p (k int not null, id int primary key, v int default 0);
     create table c (k int not null, id int primary key, p int references p on delete cascade on update cascade, v int default 0)`,
  ]);
  const far = (table: string, column: string) =>
    `quorate.far_foreign_key('${table}', '${table}_${column}_fkey')`;
  t.equal(
    await errorsOf(`select quorate.shard_table('p', 'k'), quorate.shard_table('c', 'k'), ${far("c", "p")}`),
    "",
  );
  await same(t, [
    "insert into p values (1, 1), (2, 2), (4, 3); insert into c values (2, 1, 1), (4, 2, 2), (1, 3, 3), (2, 4, 2)",
  ]);
  const rows = "select 'p', k, id, 0, v from p union all select 'c', * from c order by 1, 3";

  /** Runs each story after the definitions, and takes everything back. */
  const stories = (t: Test, definitions: readonly string[], all: readonly (readonly string[])[], fails = 0) =>
    same(
      t,
      [
        ["begin", ...definitions, "savepoint s"].join(";"),
        ...all.flatMap((steps) => [...steps, "rollback to s"]),
        "rollback",
      ],
      fails,
    );

  await t.test("an action and a relayed insert have their trigger depth", async (t) => {
    await stories(
      t,
      [
        trigger(
          "before delete on c for each row",
          `${note("old.id")}; if pg_trigger_depth() = 1 then return null; end if`,
        ),
        trigger("after delete on c for each row", note("old.id")),
        trigger("before insert on log for each row", "new.what := new.what || ' at ' || pg_trigger_depth()"),
        trigger("after update on p for each row", "delete from p where k = new.k and id = new.id"),
      ],
      [
        ["delete from p where k = 1", rows, logged],
        ["update p set v = 1 where k = 4", rows, logged],
      ],
    );
  });
});
