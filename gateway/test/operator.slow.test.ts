// needs: postgres
/** What an operator orders is checked, and stands in the log with his name. */
import { createLoggerTo } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import { isOpenWithoutTls, parseConfig } from "../src/config/config.ts";
import { startGateway } from "../src/start.ts";

const server = { host: "127.0.0.1", port: 5432 };

for (const workers of [1, 2]) {
  t.test(`${workers} workers: orders`, async (t) => {
    const postgres = await startPostgres();
    t.teardown(() => postgres.stop());
    await postgres.sql("create database quiet");
    const config = parseConfig({
      listen: { port: 0 },
      server: { host: "127.0.0.1", port: postgres.port },
      authentication: { method: "trust" },
      workers,
    });
    const lines: Record<string, unknown>[] = [];
    const write = (line: string) => void lines.push(JSON.parse(line));
    const gateway = await startGateway({ config, log: createLoggerTo({ write }, { name: "gateway" }) });
    t.teardown(() => gateway.close());
    const connect = async (database: string) => {
      const client = new pg.Client({ host: "127.0.0.1", port: gateway.port, user: "postgres", database });
      client.on("error", () => {});
      await client.connect();
      return client;
    };
    const operator = await connect("quorate");
    const notices: string[] = [];
    operator.on("notice", ({ message }) => notices.push(message ?? ""));

    for (const verb of ["pause", "resume", "reconnect"]) {
      const message = 'database "nosuch" does not exist';
      await t.rejects(operator.query(`${verb} nosuch`), { code: "3D000", message });
    }
    await operator.query("pause quiet");
    t.match(notices.splice(0), [/No client has used database "quiet" yet/]);
    const late = connect("quiet");
    const waits = async () =>
      (await operator.query("show databases")).rows.some(
        (row) => row.database === "quiet" && row.waiting !== "0",
      );
    while (!(await waits())) {
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    await operator.query("resume quiet");
    const client = await late;
    await operator.query("pause quiet; resume quiet");
    t.same(notices, [], "control: now it is known");

    await operator.query("ban query 12345678");
    t.match(notices.splice(0), [/doesn't know a query 12345678/]);
    await client.query("select 'known'");
    const { rows } = await operator.query("show queries");
    const { fingerprint } = rows.find(({ query }) => query.startsWith("select ")) ?? {};
    await operator.query(`ban query ${fingerprint}`);
    t.same(notices, [], "control");

    const logged = lines.filter(({ operator }) => operator === "postgres");
    t.match(logged[0], { command: "pause nosuch", address: /^127\.0\.0\.1/ });
    t.match(logged[1], { command: "pause nosuch", reason: /does not exist/ });
    for (const command of ["pause quiet", "resume quiet", "ban query 12345678"]) {
      t.ok(
        logged.some((line) => line.command === command),
        command,
      );
    }
    t.notOk(
      logged.some(({ command }) => /show/.test(String(command))),
      "looking is no order",
    );
    await Promise.all([operator, client].map((each) => each.end()));
  });
}

t.test("who listens for other machines without TLS is warned", (t) => {
  const open = (host: string, more = {}) =>
    isOpenWithoutTls(parseConfig({ server, listen: { host }, ...more }));
  t.same(
    ["0.0.0.0", "::", "10.1.2.3", "db.example"].map((host) => open(host)),
    [true, true, true, true],
  );
  t.same(
    ["127.0.0.1", "127.0.0.2", "::1", "localhost"].map((host) => open(host)),
    [false, false, false, false],
  );
  const tls = { certFile: "a", keyFile: "b" };
  t.ok(open("0.0.0.0", { tls }), "TLS is only offered");
  t.notOk(open("0.0.0.0", { tls: { ...tls, required: true } }));
  t.notOk(open("0.0.0.0", { tls, access: [{ type: "hostssl", action: "allow" }] }), "rules decide");
  t.end();
});
