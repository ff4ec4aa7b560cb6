// needs: postgres
/**
 * What a transaction costs the gateway and its shards, in counts, and what becomes of BEGIN if it goes with its first
 * statement. The shards are fakes, so no server is needed.
 */
import { promiseHooks } from "node:v8";
import { poll } from "@quorate/common";
import { type Test, test } from "tap";
import { Statements } from "../src/backend/statements.ts";
import { plainRead } from "../src/facts/statement-facts.ts";
import { lineOf } from "../src/shards/connections/probe-line.ts";
import { Transaction } from "../src/shards/transactions/transaction.ts";
import { type Interference, notice } from "./lib/fake-server.ts";
import { linesOf, startFakeShards } from "./lib/fake-shards.ts";
import { wire } from "./lib/raw-client.ts";

/** Key 1 is on s1, and key 2 on s2. */
const add = (key: number): string => `UPDATE t SET n = n + 1 WHERE id = ${key}`;
const get = (key: number): string => `SELECT n FROM t WHERE id = ${key}`;

const protocols: Readonly<Record<string, (sql: string) => Buffer[]>> = {
  simple: (sql) => [wire.query(sql)],
  extended: (sql) => [wire.parse("", sql), wire.bind("", ""), wire.execute(""), wire.sync()],
};

/** The first word of each statement. */
const outline = (trip: string): string => trip.replace(/(: |; )(!?\w+)[^;]*/g, "$1$2");

async function start(t: Test, messagesOf: (sql: string) => Buffer[]) {
  const shards = await startFakeShards();
  t.teardown(() => shards.close());
  const ask = await shards.login("sharded");
  /** The tags, error codes and states that the client gets. */
  const run = async (...steps: string[]): Promise<string> => {
    const lines: string[] = [];
    for (const sql of steps) {
      lines.push(...linesOf(await ask(...messagesOf(sql))).filter((line) => /^[CEZ] /.test(line)));
    }
    return lines.map((line) => /\|C(\w{5})\|/.exec(line)?.[1] ?? line.split(" ")[1]).join(" ");
  };
  const trips = (): string[] => shards.trips.splice(0).map(outline);
  const warm = async (...steps: string[]): Promise<void> => {
    await run(...steps, ...steps, ...steps, ...steps);
    trips();
  };
  /** The next statement that begins so gets this. */
  const once = (beginning: string, what: Interference): void => {
    shards.interfere = (sql) => {
      if (sql.startsWith(beginning)) {
        shards.interfere = () => undefined;
        return what;
      }
      return undefined;
    };
  };
  /** Beyond those of the test itself. */
  const promisesOf = async (sql: string): Promise<number> => {
    let count = 0;
    const stop = promiseHooks.onInit(() => void count++);
    await ask(...messagesOf(sql));
    stop();
    return count - 4;
  };
  return { shards, ask, run, trips, warm, once, promisesOf };
}

for (const [name, messagesOf] of Object.entries(protocols)) {
  test(`counts, in the ${name} protocol`, async (t) => {
    const { shards, run, trips, warm, promisesOf } = await start(t, messagesOf);
    const single = ["BEGIN", add(2), get(2), "SELECT n FROM item WHERE id = 5", "COMMIT"];
    await run(...single);
    t.ok(trips().includes("s2: BEGIN"), "control: the first BEGIN goes by itself");
    await warm(...single);
    const { asynchronous } = shards.transport.counts;
    const commits = t.capture(Transaction.prototype, "to", Transaction.prototype.to);
    const lookUps = t.capture(Map.prototype, "get", Map.prototype.get);
    t.equal(await run(...single), "BEGIN T UPDATE T SELECT T SELECT T COMMIT I");
    lookUps.restore();
    t.notOk(
      lookUps().some(({ args }) => args[0] === "client_encoding"),
      "settings aren't checked again",
    );
    t.same(trips(), ["s2: BEGIN; UPDATE", "s2: SELECT", "s2: SELECT", "s2: COMMIT"]);
    t.equal(shards.transport.counts.asynchronous, asynchronous, "no turn waits for promises");
    t.match(commits(), [{ receiver: { mayHaveReports: false } }], "nothing is allocated for reports");

    await warm("BEGIN", add(1), add(2), "COMMIT");
    await run("BEGIN", add(1));
    trips();
    const parses = t.capture(JSON, "parse", JSON.parse);
    const joining = await promisesOf(add(2));
    t.same(trips(), ["s2: BEGIN; SET; SET; SET; UPDATE"]);
    t.ok(joining <= 5, `${joining} promises to reach a second shard`);
    const committing = await promisesOf("COMMIT");
    t.same(trips(), ["s2: PREPARE", "s1: SET; SET; SET; SET; SELECT; COMMIT", "s2: COMMIT"]);
    t.ok(committing <= 45, `${committing} promises to commit on two`);
    parses.restore();
    t.notMatch(
      parses()
        .map(({ args }) => args[0])
        .join(),
      /"quorate\.(branch|now)"/,
      "its name needs no parser",
    );

    await run("BEGIN", add(1), add(2));
    trips();
    t.equal(await run(add(1), add(1)), "UPDATE T UPDATE T");
    t.same(trips(), ["s1: SET; SET; UPDATE", "s1: UPDATE"], "the first shard gets its guards once");
    await run("COMMIT");

    // A shard that hasn't sent the notice "begun" is asked.
    shards.tellsBegun = false;
    await run("BEGIN", add(1));
    trips();
    await run(add(2));
    t.same(trips(), ["s1: SELECT", "s1: SET; SET; SET", "s2: BEGIN; SET; SET; SET", "s2: UPDATE"]);
  });

  test(`BEGIN with its first statement, in the ${name} protocol`, async (t) => {
    const { shards, run, trips, warm, once } = await start(t, messagesOf);
    const good = "BEGIN T UPDATE T COMMIT I";
    /** Gives the client's answers, and the writes that shards have run. */
    const after = async (
      beginning: string,
      what: Interference,
      first = add(2),
    ): Promise<[string, string]> => {
      await warm("BEGIN", first, "COMMIT");
      once(beginning, what);
      const answers = await run("BEGIN", first, "COMMIT");
      const ran = trips().join();
      t.equal(await run("BEGIN", add(2), "COMMIT"), good, "the session goes on");
      return [answers, ran.match(/!?UPDATE|COMMIT/g)?.join(" ") ?? ""];
    };
    t.same(await after("BEGIN", "57014"), ["BEGIN T 57014 E ROLLBACK I", ""], "nothing commits by itself");
    t.same(await after("UPDATE", "23514"), ["BEGIN T 23514 E ROLLBACK I", "UPDATE"]);
    t.same(await after("UPDATE", "40001"), ["BEGIN T 40001 E ROLLBACK I", "UPDATE"], "a server's own");
    t.same(await after("UPDATE", "QR010"), [good, "UPDATE UPDATE COMMIT"], "another map");
    t.same(await after("BEGIN", "lost"), [good, "UPDATE UPDATE COMMIT"], "a server that was gone");
    t.same(await after("UPDATE", "ended"), ["BEGIN T 40001 E ROLLBACK I", "UPDATE"], "or goes meanwhile");
    t.same(await after("BEGIN", "lost", get(2)), ["BEGIN T SELECT T COMMIT I", "COMMIT"]);

    for (const failing of ["BEGIN", "UPDATE"]) {
      await warm("BEGIN", add(2), "COMMIT");
      shards.interfere = (sql) => {
        if (!sql.startsWith(failing)) {
          return undefined;
        }
        shards.interfere = () => undefined;
        const servers = shards.worker.allPools
          .flatMap((pools) => [...pools.values()])
          .flatMap((pool) => [...pool.servers]);
        const server = servers.find(({ ledger }) => ledger.length > 0);
        server?.cancels.takeBack();
        server?.cancels.unbar(); // no cancel request is on its way
        return "57014";
      };
      t.equal(
        await run("BEGIN", add(2), "COMMIT"),
        good,
        `taken back from a leader that hands over, in ${failing}`,
      );
    }

    await warm("BEGIN", add(2), "COMMIT");
    const pools = shards.worker.allPools.flatMap((each) => [...each.values()]);
    pools.forEach((pool) => void pool.pause());
    const refused = run("BEGIN", add(2), "COMMIT");
    await poll(() => pools.some(({ waitingCount }) => waitingCount > 0), {
      what: "a wait",
      timeoutMs: 60_000,
      intervalMs: 1,
    });
    const [part] = shards.worker.shards?.others[0]?.clients.values() ?? [];
    t.equal(part?.branch.urgent, false, "it waits like any new transaction");
    part?.link.whole?.cancel(() => {});
    t.equal(await refused, "BEGIN T 57014 E ROLLBACK I", "cancelled without a server");
    pools.forEach((pool) => void pool.resume());

    await warm("BEGIN", get(2), get(1), "COMMIT");
    shards.interfere = (sql) =>
      sql === "BEGIN"
        ? notice("tell_stamps", "wish 2")
        : /'open /.test(sql)
          ? notice("tell_stamps", "clock 1")
          : undefined;
    t.equal(await run("BEGIN", get(2)), "BEGIN T SELECT T");
    t.match(
      trips().join(),
      /^s2: BEGIN; SELECT,s2: ROLLBACK,.*s1: SET,s2: SELECT$/,
      "the defaults have changed",
    );
    await run("COMMIT");
    trips();
    await run("BEGIN", get(2), "COMMIT");
    t.equal(trips()[0], "s2: BEGIN", "next time its answer is awaited");

    shards.interfere = (sql) => (sql === "BEGIN" ? notice("tell_stamps", "wish 3") : undefined);
    await warm("BEGIN", get(2), "COMMIT");
    const twoKeys = await run("BEGIN", get(2), get(4), "COMMIT");
    t.equal(twoKeys, "BEGIN T SELECT T SELECT T COMMIT I", "SERIALIZABLE may use a second key");
    t.equal(trips()[0], "s2: BEGIN; SELECT");
  });

  test(`a second shard that fails, in the ${name} protocol`, async (t) => {
    const { shards, run, trips, warm, once } = await start(t, messagesOf);
    const steps = ["BEGIN", add(1), add(2), "COMMIT"];
    const after = async (beginning: string, what: Interference): Promise<string> => {
      await warm(...steps);
      const first = await run(...steps.slice(0, 2));
      once(beginning, what);
      const answers = await run(...steps.slice(2));
      t.equal(`${first} ${await run(...steps)}`, "BEGIN T UPDATE T BEGIN T UPDATE T UPDATE T COMMIT I");
      t.notMatch(trips().join(), /!/);
      return answers;
    };
    t.equal(await after("SET", "57014"), "57014 E ROLLBACK I");
    t.equal(await after("BEGIN", "57014"), "57014 E ROLLBACK I");
    t.equal(await after("UPDATE", "QR010"), "UPDATE T COMMIT I", "it had done nothing there");
    t.equal(await after("PREPARE", "53200"), "UPDATE T 53200 I");
    t.equal(await after("SELECT quorate.decide", "23505"), "UPDATE T 40001 I");
    t.equal(await after("BEGIN", "lost"), "UPDATE T COMMIT I", "a server that was gone");
    t.equal(await after("UPDATE", "23514"), "23514 E ROLLBACK I");
    await run("BEGIN", add(1), add(2));
    once("SET", "57014");
    t.equal(await run(add(1), "COMMIT"), "57014 E ROLLBACK I", "the guards of the first shard");
    shards.tellsBegun = false;
    t.equal(await after("SELECT", "57014"), "57014 E ROLLBACK I");
  });
}

test("probes go without SQL, once their connection is known", async (t) => {
  const { shards, trips, once } = await start(t, protocols["simple"] as (sql: string) => Buffer[]);
  const line = lineOf([...shards.worker.pools.values()][0] as never, shards.transport);
  const call = async (...routines: ("probe" | "answer_probes")[]) => {
    const answers = Promise.allSettled(routines.map((routine) => line.call(routine, "00")));
    await shards.transport.run();
    return (await answers).map((each) => (each.status === "fulfilled" ? each.value : each.reason.code));
  };
  trips();
  t.same([await call("probe"), trips()], [["an answer"], ["s1: SET; SELECT; SET; SELECT"]]);
  t.same(await call("probe", "probe", "answer_probes"), ["an answer", "an answer", "t"]);
  t.same(trips(), ["s1: FUNCTION", "s1: FUNCTION; FUNCTION"]);
  once("FUNCTION", "42883");
  t.same([await call("probe"), trips()], [["an answer"], ["s1: FUNCTION", "s1: SET; SELECT; SET; SELECT"]]);
  once("FUNCTION", "QR003");
  t.same([await call("probe"), trips()], [["QR003"], ["s1: FUNCTION"]]);
});

test("a shard session finds statements that take turns without making a string of them", async (t) => {
  const statements = new Statements();
  const bodies = [add(1), get(1), "BEGIN"].map((sql) => Buffer.from(`${sql}\0\0\0`));
  const intern = (among = statements) =>
    bodies.map((body) => among.intern(body, 0, body.length, { of: () => plainRead }));
  const first = intern();
  const slices = bodies.map((body) => t.capture(body, "latin1Slice", body.latin1Slice));
  const count = () => slices.flatMap((calls) => calls()).length;
  t.ok(intern().every((each, at) => each === first[at]));
  t.equal(count(), 0);
  t.notOk(intern(new Statements()).some((each) => first.includes(each)));
  t.equal(count(), 3, "control");
});
