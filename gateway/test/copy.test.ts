// needs: postgres
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create table lines (line text)");
const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
t.teardown(() => gateway.close());
const login = () => RawClient.login(gateway.port, { user: "postgres", database: "postgres" });

t.test("a long COPY in, whose messages end anywhere in the read buffer", async (t) => {
  const client = await login();
  client.send(wire.query("copy lines from stdin"));
  const line = `${"x".repeat(701)}\n`;
  const count = 8_000;
  for (let sent = 0; sent < count; sent += 100) {
    client.send(...Array.from({ length: 100 }, () => wire.copyData(line)));
  }
  client.send(wire.copyDone());
  t.equal(readable(await client.until(1)).at(-2), `C COPY ${count}\0`);
  client.close();
});

t.test("a query that is longer than what is read of a blocked client", async (t) => {
  const client = await login();
  for (const length of [65_000, 66_000, 200_000, 3_000_000]) {
    const got = await client.query(`select length('${"y".repeat(length)}')`);
    t.match(readable(got).join("\n"), `${length}`);
  }
  client.close();
});

t.test("what comes right behind the data of a COPY that has failed waits for its turn", async (t) => {
  await postgres.sql("create table numbers (n int)");
  const client = await login();
  await client.query("set search_path = public, pg_temp"); // its session is looked at after each transaction
  const late = wire.copyData("2\n".repeat(100));
  client.send(wire.query("copy numbers from stdin"), wire.copyData("no number\n"), late.subarray(0, 50));
  t.match(readable(await client.until(1)), [/^G/, /22P02/, "Z I"]);
  client.send(late.subarray(50), wire.query("prepare p as select 'prepared'"), wire.query("execute p"));
  t.match(readable(await client.until(2)).join(), /PREPARE.*prepared/s);
  client.close();
});
