// needs: nothing
import t from "tap";
import { lostByRestore } from "../src/import/definitions.ts";
import { withoutColumnVersions } from "../src/import/dump.ts";

t.test("the versions of columns are left out of a schema, and their other options stay", async (t) => {
  const set = (options: string): string => `ALTER TABLE ONLY public.t ALTER COLUMN a SET (${options});`;
  t.equal(withoutColumnVersions(set("pg_attver=139042520")), "");
  t.equal(withoutColumnVersions(set("pg_attver=1, n_distinct=-1")), set("n_distinct=-1"));
  t.equal(withoutColumnVersions(set("n_distinct=5")), set("n_distinct=5"));
});

t.test("an object that every restore loses is a difference, unlike other words", async (t) => {
  const old = { "index public.i": "1", "view public.v": "2", "rights on schema public": "3" };
  const restored = { "view public.v": "other words" };
  t.same(lostByRestore(Object.keys(old), { old, new: restored }, restored), ["index public.i"]);
});
