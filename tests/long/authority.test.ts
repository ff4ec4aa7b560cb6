// needs: postgres
/** Revocations and a rotation of the authority, on machines, while a client that knows only the first authority writes. */
import { once } from "node:events";
import { copyFileSync, existsSync, readFileSync } from "node:fs";
import { guardedGet, messageOf, parseTrust, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { clientCredentials, connectSidecar } from "@quorate/proto";
import pg from "pg";
import t from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";

t.test("revoke and rotate", async (test) => {
  const on = await LoopbackMachines.start(test, 3, true);
  const host = "127.0.0.1";
  const pem = (name: string): string => `${on.root}/${name}.pem`;
  const tlsOf = (name: string) => ({ ca: pem(name), cert: pem(name), key: pem(name) });
  const as = async (name: string, machine: number, line: string): Promise<string> => {
    const run = await quorate(...line.split(" "), "--at", `${host}:${on.port(machine)}`, "--cert", pem(name));
    return run.stdout + run.stderr;
  };
  const http = (name: string, machine: number) =>
    guardedGet({ host, port: on.port(machine) + 4, path: "/status", tls: tlsOf(name), timeoutMs: 30_000 });
  const firstAuthority = on.text(1, "ca.pem");
  const login = (machine: number, user: string, ssl: object, offset: number) => ({
    host: "localhost",
    port: on.port(machine) + offset,
    user,
    password: on.text(1, `secrets/${user.replace("quorate_", "")}.password`).trim(),
    database: user === "app" ? "app" : "postgres",
    ssl: { ca: firstAuthority, ...ssl },
  });
  const replication = async (name: string, machine: number): Promise<pg.Client> => {
    const text = readFileSync(pem(name), "utf8");
    const client = new pg.Client(login(machine, "quorate_replication", { cert: text, key: text }, 2));
    await client.on("error", () => undefined).connect();
    return client;
  };

  await on.done(1, `certs operator alice --out ${pem("alice")}`);
  await on.done(1, `certs operator bob --out ${pem("bob")}`);
  test.equal((await http("alice", 2)).code, 200, "control");
  const session = await replication("alice", 1);
  const sessionEnded = once(session, "error");
  const watcher = connectSidecar(`${host}:${on.port(2) + 3}`, {
    credentials: clientCredentials(tlsOf("alice")),
  });
  const [heard, watchEnded] = [Promise.withResolvers(), Promise.withResolvers()];
  watcher.watch(
    { watcher: "alice", intervalMs: 500, silenceMs: 600_000 },
    { status: heard.resolve, end: watchEnded.resolve },
  );
  await heard.promise;
  await on.powerOff(3);
  test.match(await as("bob", 1, "certs revoke n2"), /n2 is a node/);
  test.match(await as("bob", 1, "certs revoke alice"), /are revoked[\s\S]*Not yet on n3/);
  await Promise.all([sessionEnded, watchEnded.promise]);
  watcher.close();
  test.match(await as("alice", 2, "status"), /certificate of alice in .* is revoked/);
  test.match(await http("alice", 2), { code: 403, body: /is revoked/ });
  await test.rejects(replication("alice", 1), /certificate of alice is revoked/);
  await on.done(2, `certs operator alice --out ${pem("alice2")}`);
  await (await replication("alice2", 1)).end();

  await withClient(login(1, "app", {}, 0), (client) => client.query("create table written ()"));
  const failures: string[] = [];
  let writes = 0;
  let isOver = false;
  const load = (async () => {
    while (!isOver) {
      await withClient(login(1 + (writes++ % 2), "app", {}, 0), (client) =>
        client.query("insert into written default values"),
      ).catch((error: unknown) => failures.push(messageOf(error)));
      await sleep(200);
    }
  })();
  test.teardown(() => {
    isOver = true;
  });
  const term = await on.sql(1, "select substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)");
  test.match(await as("bob", 2, "certs rotate"), /No answer from n3[\s\S]*both are trusted/);
  const rotated = on.text(1, "ca.pem");
  test.match(await as("bob", 1, "certs rotate"), /both are trusted/);
  test.equal(on.text(2, "ca.pem"), rotated, "repeated, it makes no third one");
  test.match(await as("bob", 1, "certs rotate --retire"), /n3 doesn't answer.*still trusted/);
  on.boot(3);
  await on.until("n3 to catch up", () => on.text(3, "ca.pem") === rotated);
  test.match(await as("bob", 3, "certs rotate --retire"), /your own certificate would stop working/);
  await as("bob", 3, `certs operator carol --out ${pem("carol")}`);
  const oldSession = once(await replication("bob", 1), "error");
  test.match(await as("carol", 3, "certs rotate --retire"), /is retired/);
  await oldSession;
  test.same(parseTrust(on.text(2, "ca.pem")).roots, parseTrust(rotated).roots.slice(0, 1));
  test.match(await as("bob", 2, "status"), /certificate of bob in .* authority that was retired/);
  await test.rejects(replication("bob", 1));
  test.match(await as("carol", 1, "backup now --type full"), /full backup made/, "over pgBackRest's TLS");
  isOver = true;
  await load;
  test.same(failures, []);
  test.same(await on.sql(1, "select count(*)::int from written"), [writes]);
  test.same(
    await on.sql(1, "select substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"),
    term,
    "no leader change",
  );

  copyFileSync(on.file(3, "tls/operator.pem"), pem("old-n3"));
  await on.powerOff(3);
  await on.done(1, "switchover --to n2");
  await on.join(4, 2, JSON.parse(await on.done(2, "node replace n3 --json")).token);
  await on.until(
    "the new n3 to stream",
    async () => (await on.sql(4, "select count(*)::int from written"))[0] === writes,
  );
  await test.rejects(replication("old-n3", 2), /certificate of n3 is revoked/);
  test.equal((await http("old-n3", 4)).code, 403);
  on.boot(3);
  await on.until("the old machine to stay out", () => existsSync(on.file(3, "state/removed.json")));
  await on.powerOff(3);
  copyFileSync(on.file(1, "tls/operator.pem"), pem("n1"));
  await on.until("the new n3 to count", async () =>
    /no longer part/.test(await as("carol", 2, "node remove n1")),
  );
  await on.until("n1 to be refused", async () => (await http("n1", 4)).code === 403);
  await on.until("n1 to know it", () => existsSync(on.file(1, "state/removed.json")));
});
