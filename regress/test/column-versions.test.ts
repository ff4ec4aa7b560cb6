// needs: postgres, other-majors
import path from "node:path";
import { run } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";

t.test("the pg_dump of 18 leaves out the versions of columns, and keeps their other options", async (t) => {
  const postgres = await startPostgres({}, (await ensurePostgres({ major: 17, flavour: "patched" })).bin);
  t.teardown(() => postgres.stop());
  await postgres.sql("create table things (a int, b int); alter table things alter b set (n_distinct = 5)");
  const optionsSql = "select attoptions from pg_attribute where attrelid = 'things'::regclass and attnum = 1";
  t.match(await postgres.sql(optionsSql), /pg_attver/);
  const { bin } = await ensurePostgres({ major: 18, flavour: "patched" });
  const url = `postgres://postgres@127.0.0.1:${postgres.port}/postgres`;
  const { stdout } = await run(path.join(bin, "pg_dump"), ["--schema-only", url]);
  t.same(stdout.match(/ALTER COLUMN .*/g), ["ALTER COLUMN b SET (n_distinct=5);"]);
});
