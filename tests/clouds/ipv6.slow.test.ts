// needs: postgres
// timeout: 60 minutes
/** Three machines that know only ::1: joining, replication, gateways, backups and a switchover. */

import { run } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { LoopbackMachines } from "../lib/loopback-machines.ts";

test("machines on IPv6", async (t) => {
  const on = await LoopbackMachines.start(t, 3, true, undefined, "", "::1");
  const url = (await on.done(1, "url")).trim();
  t.match(url, `@[::1]:${on.port(1)},[::1]:`);
  const certificate = on.text(2, "tls/cert.pem");
  const password = decodeURIComponent(/app:([^@]*)@/.exec(url)?.[1] ?? "");
  const gateway = { host: "::1", port: on.port(2), user: "app", password, database: "app" };
  const ask = (text: string) => withClient(gateway, async (client) => (await client.query(text)).rows);
  await on.until("the gateway", async () => (await ask("select 1")).length === 1);
  await ask("create table marks as select 'a' as what");
  await on.done(1, "switchover");
  await ask("insert into marks values ('b')");
  await on.done(1, "backup now");
  await on.powerOff(2);
  on.boot(2);
  await on.until("the node to be back", async () => (await ask("table marks")).length === 2);
  t.equal(on.text(2, "tls/cert.pem"), certificate, "its certificate is kept");
  const { bin } = await ensurePostgres({ flavour: "patched" });
  const { stdout } = await run(`${bin}/psql`, ["-XAtc", "select count(*) from marks", url]);
  t.equal(stdout.trim(), "2", "libpq takes the URL, and verifies the address");
});
