// needs: postgres
import t from "tap";
import { ofFleet } from "../src/import/fleet-findings.ts";

const blocking = (extensions: string[], cFunctions: string[] = []) =>
  ofFleet({ extensions, cFunctions }).flatMap((each) =>
    each !== false && each.level === "blocks" ? [each] : [],
  );

t.test("a fleet imports nothing that reaches its host or other servers", async (t) => {
  t.same(blocking(["plpgsql", "plperl", "postgis", "pg_trgm", "vector"]), []);
  for (const name of ["dblink", "postgres_fdw", "file_fdw", "plpython3u", "hstore_plperlu", "pg_cron"]) {
    t.match(blocking(["plpgsql", name]), [{ mend: [`--exclude-extension ${name}`] }], name);
  }
  t.match(blocking([], ["f(text)"]), [{ topic: "fleet_functions" }]);
});
