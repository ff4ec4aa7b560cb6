/** What a node concludes from a login that fails, and from the times of its flushes. */
import pg from "pg";
import t from "tap";
import { type Circumstances, judgeLogin, type Login } from "../../src/checks/session-probe.ts";
import { NodeDelays } from "../../src/node-delays.ts";

const said = (code: string, message: string): Error =>
  Object.assign(new pg.DatabaseError(message, 0, "error"), { code });

function verdict(error: Error, reached: Login["reached"], around: Partial<Circumstances> = {}): string {
  const usual = { node: "n1", leads: true, hasWorked: true, strainMs: 0 };
  try {
    const failure = judgeLogin({ error, reached }, { ...usual, ...around });
    const isBroken = failure?.stops?.includes("serve") ?? true;
    return failure === null ? "ok" : isBroken ? (failure.cure ?? "failed") : "refuses";
  } catch {
    return "unknown";
  }
}

t.test(
  "a server that is full or busy, or that refuses on purpose, isn't broken, and doesn't pass either",
  async (t) => {
    for (const error of [
      said("53200", "out of shared memory"),
      said("53100", 'could not write init file "base/5/pg_internal.init": No space left on device'),
      said("57P03", "the database system is not yet accepting connections"),
    ]) {
      t.equal(verdict(error, "answered"), "refuses", error.message);
    }
    for (const error of [
      said("53300", "sorry, too many clients already"),
      said("53300", "remaining connection slots are reserved for roles with the SUPERUSER attribute"),
      said("28000", 'role "quorate_gateway" is not permitted to log in'),
      said("58P01", 'could not access file "pgaudit": No such file or directory'),
      new Error("timeout expired"),
    ]) {
      t.equal(verdict(error, "answered"), "unknown", error.message);
    }
  },
);

t.test("a broken server is restarted only where that can help", async (t) => {
  const gone = 'could not open shared memory segment "/PostgreSQL.1": No such file or directory';
  t.equal(verdict(said("58P01", gone), "answered", { hasWorked: false }), "restart");
  t.equal(verdict(said("57P03", "the database system is shutting down"), "answered"), "restart");
  for (const shortage of [
    said("53000", "too many dynamic shared memory segments"),
    said("53200", 'could not map shared memory segment "/PostgreSQL.1": Cannot allocate memory'),
  ]) {
    t.equal(verdict(shortage, "answered"), "failed", "the load would cause it again after a restart");
  }
  const denied = said("42501", 'could not open file "global/pg_filenode.map": Permission denied');
  t.equal(verdict(denied, "answered"), "failed", "a leader's open sessions still work");
  t.equal(verdict(denied, "answered", { leads: false }), "restart");
  t.equal(
    verdict(denied, "answered", { leads: false, hasWorked: false }),
    "failed",
    "a restart hasn't helped",
  );
  t.equal(verdict(new Error("There was an error establishing an SSL connection"), "answered"), "failed");
});

t.test("silence counts only where it proves something", async (t) => {
  const silence = new Error("timeout expired");
  t.equal(verdict(silence, "connected"), "failed");
  t.equal(verdict(silence, "nothing"), "unknown", "its resolver may hang");
  t.equal(verdict(silence, "connected", { strainMs: 1_500 }), "unknown");
  t.equal(verdict(silence, "connected", { hasWorked: false }), "unknown");
  t.equal(verdict(Object.assign(new Error("getaddrinfo"), { code: "EAI_AGAIN" }), "nothing"), "unknown");
});

t.test("the time of a usual flush", async (t) => {
  const after = (ownMs: (second: number) => number, walAgeMs: (atMs: number) => number, laterMs = 0) => {
    const delays = new NodeDelays();
    for (let atMs = 0; atMs < 20_000; atMs += 250) {
      delays.heard({ lateMs: 0, walWriteAgeMs: walAgeMs(atMs) }, atMs);
      if (atMs % 1_000 === 0) {
        delays.flushed(ownMs(atMs / 1_000), atMs);
      }
    }
    return delays.report(0, 20_000 + laterMs).flushMs;
  };
  const none = (): number => 0;
  t.equal(
    after(() => 3, none),
    undefined,
  );
  t.equal(
    after(() => 705, none),
    700,
  );
  t.equal(
    after(() => 705, none, 15_000),
    undefined,
    "old times are forgotten",
  );
  t.equal(
    after((second) => (second % 2 === 0 ? 900 : 3), none),
    undefined,
    "a busy disk is quick at times",
  );
  t.equal(
    after(none, (atMs) => atMs % 700),
    600,
    "only the disk of the WAL is slow, which is estimated from samples",
  );
  t.equal(
    after(none, (atMs) => (atMs % 5_000 < 1_000 ? 900 : 0)),
    undefined,
    "a checkpoint now and then",
  );
});

t.test("a disk that manages few flushes isn't taken for a fast one", async (t) => {
  const delays = new NodeDelays();
  for (const atMs of [6_000, 12_000, 18_000]) {
    delays.flushed(5_000, atMs);
  }
  t.equal(delays.report(0, 20_000).flushMs, 5_000);
  const stalledOnce = new NodeDelays();
  for (const atMs of [1_000, 2_000, 3_000]) {
    stalledOnce.flushed(3, atMs);
  }
  stalledOnce.flushed(15_000, 19_000);
  t.equal(stalledOnce.report(0, 20_000).flushMs, undefined);
});

t.test("what Postgres writes in a burst counts for a minute", async (t) => {
  const delays = new NodeDelays();
  const rateAt = (second: number, megabytes: number): number => {
    delays.heard({ lateMs: 0, walWriteAgeMs: 0, ioBytes: megabytes * 2 ** 20 }, second * 1_000);
    return delays.report(0, second * 1_000).ioMegabytesPerSecond ?? 0;
  };
  t.same(
    [0, 10, 20, 30, 40, 50, 60, 70, 80].map((second) => rateAt(second, second < 20 ? 5 : 605)),
    [0, 0, 30, 20, 15, 12, 10, 10, 0],
  );
  t.equal(rateAt(90, 1), 0, "Postgres has restarted");
});
