// needs: nothing
import { message } from "@quorate/wire/build.ts";
import t from "tap";
import type { Connection } from "../src/backend/connection.ts";
import { limitsFor } from "../src/backend/limits-for.ts";
import { Pool } from "../src/backend/pool.ts";
import type { PoolHost } from "../src/backend/pool-host.ts";
import { noSettings, nothingReported, settingsOf } from "../src/backend/settings.ts";
import { Statement, Statements } from "../src/backend/statements.ts";
import type { Waiter } from "../src/backend/waiters.ts";
import { parseConfig } from "../src/config/config.ts";
import { plainWrite } from "../src/facts/statement-facts.ts";

const bytesOf = (...parts: Buffer[]): Buffer => Buffer.concat(parts);
const error = message(0x45, "SERROR\0VERROR\0C22023\0Mno\0\0");
const ready = message(0x5a, "I");
const start = { database: "db", user: "user", keys: undefined };

t.test(
  "a client whose settings a free connection refuses has waited since it asked, not since the beginning of time",
  async (t) => {
    let nowMs = 100_000;
    const refusals: string[] = [];
    const link = { send() {}, queued: 0, pause() {}, resume() {}, close() {}, destroy() {}, peer: "test" };
    const made: Connection[] = [];
    const host = {
      facts: { knowsFunctions: true },
      imports: { lacksGuide: () => false },
      processes: new Map(),
      nowMs: () => nowMs,
      connect(server: Connection) {
        made.push(server);
        return link;
      },
      mayConnect: () => true,
      nextServerId: () => 2,
      later() {},
      log() {},
      serverAnswered() {},
    } as unknown as PoolHost;
    const config = parseConfig({ server: { host: "127.0.0.1", port: 5432 }, pool: { size: 1 } });
    const limits = limitsFor(config, "db", "user");
    const pool = new Pool({ host, database: "db", user: "user", keys: undefined, limits });
    const leader = { node: "n1", term: 1, host: "127.0.0.1", port: 5432 };
    pool.follow({ leader, holding: false, followers: [] });
    const gone = { settings: noSettings, startup: noSettings, own: false } as unknown as Waiter;
    pool.acquire(gone);
    pool.forget(gone);
    const [server] = made as [Connection];
    server.data(ready, 0, ready.length);
    server.data(ready, 0, ready.length); // it is asked about its database
    t.equal(pool.idle.length, 1);
    server.state.setSettings(settingsOf(new Map([["search_path", "other"]])));
    const client = {
      settings: settingsOf(new Map([["work_mem", "nonsense"]])),
      startup: noSettings,
      own: false,
      granted() {},
      refused: (refusal: { message: string }) => refusals.push(refusal.message),
    } as unknown as Waiter;
    t.equal(pool.acquire(client), undefined, "its settings are being made");
    const answer = bytesOf(error, ready);
    server.data(answer, 0, answer.length);
    t.equal(pool.waitingCount, 1, "it waits for a clean connection");
    nowMs += 1_000;
    pool.sweep();
    t.same(refusals, []);
    nowMs += 30_000;
    pool.sweep();
    t.equal(refusals.length, 1);
  },
);

t.test("what clients make up takes no more memory the longer it is", async (t) => {
  const long = "x".repeat(100_000);
  const settings = settingsOf(new Map([["my.own", long]]));
  t.not(settingsOf(new Map([["my.own", long]])), settings);
  t.ok(settingsOf(new Map([["my.own", long]])).same(settings));
  t.not(nothingReported.with("search_path", long), nothingReported.with("search_path", long));
  const statements = new Statements();
  const text = Buffer.alloc(1_000_000, 0x78);
  for (let each = 0; each < 200; each++) {
    text.writeInt32LE(each + 0x1010_1010);
    statements.intern(text, 0, text.length, { of: () => plainWrite });
  }
  t.ok(statements.size < 70, `${statements.size} statements of a megabyte are kept`);
});

t.test("what clients make up is not remembered for ever", async (t) => {
  const config = parseConfig({ server: { host: "127.0.0.1", port: 5432 } });
  const host = { nowMs: () => 0 } as unknown as PoolHost;
  const pool = new Pool({ ...start, host, limits: limitsFor(config, "db", "user") });
  for (let each = 0; each < 10_000; each++) {
    pool.known.noteGreeting(`application ${each}`, nothingReported);
  }
  t.ok(pool.known.greetings.size <= 200);
  t.ok(pool.known.greetings.has("application 9999"));
});

t.test(
  "a pool that nobody uses is forsaken after a minute, one whose names are others' at once",
  async (t) => {
    let nowMs = 0;
    const host = { nowMs: () => nowMs } as unknown as PoolHost;
    const config = parseConfig({ server: { host: "127.0.0.1", port: 5432 } });
    const pool = new Pool({ ...start, host, limits: limitsFor(config, "db", "user") });
    pool.account.clientComes();
    nowMs = 100_000;
    t.notOk(pool.forsaken, "its client may come back");
    pool.account.clientLeaves();
    t.ok(pool.forsaken);
    const known = new Pool({ ...start, host, identity: "10 5", limits: pool.limits });
    t.same(
      ["10 5", undefined, "11 5"].map((each) => known.belongsTo(each)),
      [true, true, false],
    );
  },
);

t.test("a connection whose client read too slowly is read again for the next one", (t) => {
  let paused = false;
  const link = {
    queued: 0,
    send() {},
    pause() {
      paused = true;
    },
    resume() {
      paused = false;
    },
  };
  const made: Connection[] = [];
  const host = {
    facts: { knowsFunctions: true },
    imports: { lacksGuide: () => false },
    processes: new Map(),
    nowMs: () => 0,
    connect: (server: Connection) => made.push(server) && link,
    mayConnect: () => true,
    nextServerId: () => 2,
    later() {},
    log() {},
    serverAnswered() {},
  } as unknown as PoolHost;
  const config = parseConfig({ server: { host: "127.0.0.1", port: 5432 }, pool: { size: 1 } });
  const pool = new Pool({ ...start, host, limits: limitsFor(config, "db", "user") });
  const leader = { node: "n1", term: 1, host: "127.0.0.1", port: 5432 };
  pool.follow({ leader, holding: false, followers: [] });
  const slow = {
    settings: noSettings,
    startup: noSettings,
    own: false,
    granted() {},
    link: { queued: 1e9, send() {} },
  };
  pool.acquire(slow as unknown as Waiter);
  const [server] = made as [Connection];
  server.data(ready, 0, ready.length);
  server.data(ready, 0, ready.length); // it is asked about its database
  const notice = message(0x4e, "SNOTICE\0\0");
  server.data(notice, 0, notice.length);
  t.ok(paused, "it waits for its client");
  pool.release(server);
  t.notOk(paused);
  t.end();
});

t.test("a text is analysed once, and only statements with the same settings have one name", async (t) => {
  const statements = new Statements();
  let analysed = 0;
  const of = () => {
    analysed++;
    return plainWrite;
  };
  const nameOf = (text: string, key: string): string => {
    const body = Buffer.from(`${text}\0\0\0`);
    return String(new Statement(statements.intern(body, 0, body.length, { of }), key).serverName);
  };
  for (const text of ["select 1", `select 1 ${"-".repeat(2_000)}`]) {
    const shared = nameOf(text, "");
    const own = Array.from({ length: 500 }, (_, at) => nameOf(text, `7 ${at}/1`));
    t.equal(new Set([shared, nameOf(text, "another path"), ...own]).size, 502);
    t.equal(nameOf(text, ""), shared);
  }
  t.same([analysed, statements.size], [2, 2]);
});
