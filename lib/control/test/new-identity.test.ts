// needs: postgres
/** A restored data directory gets a new identity, whatever its own configuration file says. */
import { appendFile } from "node:fs/promises";
import path from "node:path";
import { postgresUser, runAsPostgres } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { test } from "tap";
import { giveNewIdentity } from "../src/backups/new-identity.ts";

test("a prepared transaction that the backup's settings didn't allow", async (t) => {
  const server = await startPostgres();
  t.teardown(() => server.stop());
  const [data, binDir] = [path.join(server.socket, "data"), server.build.bin];
  const set = (lines: string) => appendFile(path.join(data, "postgresql.conf"), lines);
  await server.sql("begin; create table story (); prepare transaction 'open'");
  await runAsPostgres(path.join(binDir, "pg_ctl"), ["-D", data, "stop"]);
  await set("max_prepared_transactions = 0\nsession_preload_libraries = gone\n");
  const { systemIdentifier } = await giveNewIdentity({
    data,
    binDir,
    owner: postgresUser(),
    nowMs: 1e12,
    random: 1,
  });
  await set("max_prepared_transactions = 2\nsession_preload_libraries = ''\n");
  await server.start();
  t.equal(await server.sql("select system_identifier from pg_control_system()"), systemIdentifier);
  t.equal(await server.sql("select gid from pg_prepared_xacts"), "open");
});
