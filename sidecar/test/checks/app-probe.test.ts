/** What a node concludes from a session that fails in the application's database. */
import { once } from "node:events";
import { createServer, type Socket } from "node:net";
import pg from "pg";
import t from "tap";
import { appDatabase, judgeVisit } from "../../src/checks/app-probe.ts";
import type { Facts } from "../../src/checks/probe.ts";

function verdict(code: string, message: string, detail?: string): string {
  const error = Object.assign(new pg.DatabaseError(message, 0, "error"), { code, detail });
  try {
    return judgeVisit(error, "n1", "app") === null ? "ok" : "failed";
  } catch {
    return "unknown";
  }
}

t.test("a catalog that can't be read", async (t) => {
  for (const [code, message, detail] of [
    ["58P01", 'could not open file "base/16384/1259": No such file or directory'],
    ["42501", 'could not open file "global/1261": Permission denied'],
    ["42501", 'could not access directory "base/16384": Permission denied'],
    ["58030", 'could not read blocks 0..0 in file "base/16384/2662": Input/output error'],
    ["XX001", 'invalid page in block 0 of relation "base/16384/1249"'],
    ["XX002", 'index "pg_class_oid_index" contains unexpected zero page at block 0'],
    ["22023", '"base/16384" is not a valid data directory'],
    ["3D000", 'database "app" does not exist', 'The database subdirectory "base/16384" is missing.'],
  ] as const) {
    t.equal(verdict(code, message, detail), "failed", message);
  }
});

t.test("what a failover wouldn't cure", async (t) => {
  t.equal(
    verdict("3D000", 'database "app" does not exist', "It seems to have just been dropped or renamed."),
    "ok",
  );
  t.equal(verdict("55000", 'database "app" is not currently accepting connections'), "ok");
  t.equal(verdict("53200", "out of shared memory"), "unknown");
  t.equal(verdict("53300", "sorry, too many clients already"), "unknown");
  t.equal(verdict("53000", 'could not open file "base/16384/1259": Too many open files'), "unknown");
  t.equal(verdict("57014", "canceling statement due to statement timeout"), "unknown");
});

t.test("rounds share a login that hangs, because each would keep a WAL sender", async (t) => {
  const sockets: Socket[] = [];
  const server = createServer((socket) => sockets.push(socket)).listen(0, "127.0.0.1");
  t.teardown(() => void server.close());
  await once(server, "listening");
  let kept: unknown;
  const facts = {
    config: {
      app: { user: "app", database: "app" },
      ports: { postgres: (server.address() as { port: number }).port },
    },
    paths: { run: "127.0.0.1" },
    status: { node: "n1" },
    kept: (make: () => unknown) => (kept ??= make()),
  } as unknown as Facts;

  const first = appDatabase(facts);
  await once(server, "connection");
  const second = appDatabase(facts);
  server.on("connection", (socket) => socket.destroy());
  sockets[0]?.destroy();
  await Promise.all([t.rejects(first), t.rejects(second)]);
  t.equal(sockets.length, 1);
  await t.rejects(appDatabase(facts));
  t.equal(sockets.length, 2, "and the next round after its end logs in again");
});
