// needs: postgres
import { setImmediate as turn } from "node:timers/promises";
import { nodeId } from "@quorate/consensus";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import type { ShardRequest } from "@quorate/proto/shards.ts";
import { nameOf } from "@quorate/sharding/resolve.ts";
import { test } from "tap";
import { answerOutcome, answerTakeBlock } from "../../src/shards/answers.ts";
import { forgetOldDecisions, marginMs, neededSinceMs } from "../../src/shards/old-decisions.ts";
import type { Shards } from "../../src/shards/other-shards.ts";
import { Resolver } from "../../src/shards/resolver.ts";
import { Sessions, type Sql, shardedDatabases } from "../../src/shards/sessions.ts";

const name = nameOf({ id: "a".repeat(32), begunMs: 5, decider: "111", participant: "222" });
const place = (shard: string) => ({
  name: shard,
  sidecars: [{ id: nodeId(`${shard}n1`), host: "h", grpcPort: 1 }],
});

function fakeShards(names: string[], answer: (request: never, shards: readonly string[]) => object): Shards {
  return {
    all: () => names.map(place),
    ask: async (shards, _, request) => ({ shard: shards[0], ...answer(request as never, shards) }) as never,
  };
}

/** Keeps the statements that change something. */
function fakeSql(rows: (sql: string) => object[]): { sql: Sql; changes: string[] } {
  const changes: string[] = [];
  const sql: Sql = async (database, text, values = []) => {
    if (!/pg_prepared_xacts|pg_database|pg_extension|^select from quorate.shards/.test(text)) {
      changes.push([database, text, ...values].join(" "));
    }
    return rows(text) as never;
  };
  return { sql, changes };
}

function resolverOf(
  identifier: string,
  outcomeOf: (question: string, name: string) => string,
  before: string[] = [],
) {
  const questions: string[] = [];
  const errors: string[] = [];
  let nowMs = 0;
  const clock = { queryMs: 0 };
  const prepared = [...before, name, "quorate:of somebody else"];
  const ages = new Map<string, number>();
  const { sql, changes } = fakeSql(() =>
    prepared.map((each) => ({ name: each, database: "app", ageMs: ages.get(each) ?? 60_000 })),
  );
  const resolver = new Resolver({
    self: { shard: "s2", identifier },
    sql: (...query) => {
      nowMs += clock.queryMs;
      return sql(...query);
    },
    shards: fakeShards(["s1"], ({ question, name: asked }: ShardRequest<"outcome">) => {
      questions.push(question);
      return { outcome: outcomeOf(question, asked), clock: "77" };
    }),
    nowMs: () => nowMs,
    resolved: () => undefined,
    logger: { info: () => undefined, error: (_: unknown, text?: string) => void errors.push(String(text)) },
  });
  const lookAt = async (atMs: number, urgent = false): Promise<void> => {
    nowMs = atMs;
    await resolver.look(urgent);
    await turn();
  };
  return { resolver, questions, changes, errors, lookAt, prepared, ages, clock };
}

test("only age aborts: a new leader, or one that hands over, only asks", async (t) => {
  const { questions, changes, lookAt } = resolverOf("222", (question) =>
    question === "ask" ? "undecided" : "aborted",
  );
  await lookAt(0, true);
  await lookAt(1_999, true);
  t.same([questions, changes], [["ask", "ask"], []], "although it was prepared a minute ago");
  await lookAt(2_000);
  t.same([questions.at(-1), changes], ["settle", [`app rollback prepared '${name}'`]]);
});

test("the 2 s count from the PREPARE, however late a look finds it", async (t) => {
  const { resolver, questions, lookAt, prepared, ages } = resolverOf("222", () => "undecided");
  prepared.length = 0;
  await lookAt(0);
  prepared.push(name);
  ages.set(name, 1_700);
  await lookAt(1_800);
  t.same([questions, resolver.nextDueInMs], [[], 300]);
  await lookAt(2_100);
  t.same([questions, resolver.nextDueInMs], [["settle"], Infinity]);
});

test("a first look that is slow gives no gateway more time", async (t) => {
  const { resolver, questions, lookAt, clock } = resolverOf("222", () => "undecided");
  clock.queryMs = 1_500;
  await lookAt(0, true);
  t.same([questions, resolver.nextDueInMs], [["ask"], 500]);
});

test("a decision is followed at the second look", async (t) => {
  const { resolver, questions, changes, lookAt } = resolverOf("222", () => "committed");
  await lookAt(0);
  t.same(questions, [], "its gateway is probably at it");
  await lookAt(500);
  t.same(changes, [`app commit prepared '${name}:by:77'`]);
  t.same(resolver.doubts, []);
});

test("without an outcome it stays prepared, and says why", async (t) => {
  const silent = resolverOf("222", () => {
    throw new Error("no leader");
  });
  const forgetful = resolverOf("222", () => "unknown");
  for (const { lookAt, changes } of [silent, forgetful]) {
    for (const atMs of [0, 3_000, 6_000]) {
      await lookAt(atMs);
    }
    t.same(changes, []);
  }
  t.match(silent.resolver.doubts, [{ name, why: "no leader" }]);
  t.match(forgetful.resolver.doubts, [{ name, why: /a person must decide/ }]);
  t.same([silent.errors.length, forgetful.errors.length], [0, 1]);
});

test("many that can't be resolved starve no other, and hopeless ones keep no decisions", async (t) => {
  const many = Array.from({ length: 60 }, (_, at) =>
    nameOf({ id: String(at).padStart(32, "0"), begunMs: 1, decider: "111", participant: "222" }),
  );
  const fail = (): string => {
    throw new Error("no such database");
  };
  for (const [others, oldestBegunMs] of [
    [() => "unknown", Infinity],
    [fail, 1],
  ] as const) {
    const { resolver, changes, lookAt } = resolverOf(
      "222",
      (_, asked) => (asked === name ? "committed" : others()),
      many,
    );
    for (const atMs of [0, 500, 1_000]) {
      await lookAt(atMs);
    }
    t.same([changes, resolver.oldestBegunMs], [[`app commit prepared '${name}:by:77'`], oldestBegunMs]);
  }
});

test("a restored copy leaves the original's transactions alone", async (t) => {
  const [copy, original] = [resolverOf("999", () => "aborted"), resolverOf("222", () => "aborted")];
  for (const { lookAt } of [copy, original]) {
    await lookAt(0);
    await lookAt(9_000);
  }
  t.same([copy.questions, copy.changes], [[], []]);
  t.match(copy.resolver.doubts, [{ why: /restored/ }]);
  t.same(original.questions, ["settle"], "control");
});

test("a decider checks who asks, and that it is the decider", async (t) => {
  const { sql, changes } = fakeSql(() => [
    { outcome: "aborted", clock: "77", low: "1", high: "2", version: "1.7" },
  ]);
  const here = {
    identifier: "111",
    others: [place("s2"), place("s3")],
    certified: "s2n1",
    sql,
  };
  const asker = { shard: "s2", identifier: "222" };
  const request = { asker, database: "app", name, question: "settle" } as const;
  const block = { asker, database: "app", home: "111", version: "1.7", sequence: "s", count: 2 };
  await t.rejects(
    answerOutcome({ ...request, asker: { ...asker, identifier: "999" } }, here),
    /prepared by 222/,
  );
  await t.rejects(
    answerOutcome({ ...request, asker: { ...asker, shard: "s2-restored" } }, here),
    /not one of/,
  );
  await t.rejects(answerOutcome(request, { ...here, certified: "s3n1" }), /certificate of s3n1/);
  await t.rejects(answerOutcome(request, { ...here, identifier: "888" }), /not the decider/);
  await t.rejects(answerTakeBlock(block, { ...here, identifier: "888" }), /not the home/);
  await t.rejects(answerTakeBlock(block, { ...here, certified: "g1" }), /certificate of g1/);
  t.same(changes, []);
  t.same(await answerOutcome(request, here), { outcome: "aborted", clock: "77" }, "control");
  await answerOutcome({ ...request, question: "ask" }, here);
  await answerTakeBlock(block, here);
  t.match(changes, [/quorate.settle.* a{32} 5 222$/, /quorate.decision/, /take_block.* s 2$/]);
  await t.rejects(answerTakeBlock({ ...block, version: "1.6" }, here), /may be another sequence/);
});

test("decisions stay while a shard or one of its backups may ask for them", async (t) => {
  const nowMs = 10 * marginMs;
  const oldest = { stoppedAt: new Date(3 * marginMs).toISOString() };
  const repository = (backup: object | null) => ({ repository: { oldest: backup } }) as never;
  t.equal(neededSinceMs(nowMs, Infinity, undefined), nowMs);
  t.equal(neededSinceMs(nowMs, 7, undefined), 7, "a transaction in doubt");
  t.equal(neededSinceMs(nowMs, Infinity, repository(oldest)), 3 * marginMs, "a backup");
  t.equal(neededSinceMs(nowMs, Infinity, repository(null)), nowMs, "no backup yet");
  t.equal(neededSinceMs(nowMs, Infinity, { repository: null }), 0, "a repository that can't be seen");

  const { sql, changes } = fakeSql(() => [{ name: "app" }]);
  const needing = (s3: () => number) =>
    fakeShards(["s2", "s3"], (_, [shard]) => ({ neededSinceMs: shard === "s2" ? nowMs : s3() }));
  const silent = (): number => {
    throw new Error("no leader");
  };
  await t.rejects(forgetOldDecisions(sql, needing(silent), nowMs));
  t.same(changes, []);
  await forgetOldDecisions(
    sql,
    needing(() => 3 * marginMs),
    nowMs,
  );
  t.match(changes, [new RegExp(`forget_decisions.* ${2 * marginMs} `, "s")]);

  const unjoined = fakeSql((text) =>
    text.startsWith("select from quorate.shards") ? [] : [{ name: "app" }],
  );
  await forgetOldDecisions(unjoined.sql, needing(silent), nowMs);
  t.match(unjoined.changes, [/forget_decisions/], "a silent shard that no map names holds up nothing");
});

test("a database that can't be entered doesn't hide the sharded ones", async (t) => {
  const cluster = await makeCluster({ nodes: 1 });
  const server = cluster.node("n1");
  const sessions = new Sessions({ socketDirectory: server.socketDirectory, port: 5432 }, "test");
  t.teardown(() => {
    sessions.end();
    return cluster.dispose();
  });
  await server.start();
  await cluster.lead("n1", 2, "n1");
  await server.sql("create database app");
  await server.sql("create database busy");
  await (await server.connect("", "app")).query("create extension quorate_sharding cascade");
  const list = () => shardedDatabases(sessions.sql).catch(String);

  const holder = await server.connect();
  await holder.query("begin; alter database busy rename to moved");
  t.same(await list(), ["app"], "logins wait for its lock");
  t.equal(
    await server.value("select count(*) from pg_locks where not granted"),
    "0",
    "and none is left over",
  );
  await holder.query("rollback");
  await server.sql(
    "create database odd encoding 'MULE_INTERNAL' template template0 locale_provider libc locale 'C'",
  );
  t.same(await list(), ["app"], "its encoding has no conversion");
});

test("a restored copy keeps its decisions until its map has its identifier", async (t) => {
  const cluster = await makeCluster({ nodes: 1 });
  const server = cluster.node("n1");
  const sessions = new Sessions({ socketDirectory: server.socketDirectory, port: 5432 }, "test");
  t.teardown(() => {
    sessions.end();
    return cluster.dispose();
  });
  await server.start();
  await cluster.lead("n1", 2, "n1");
  await server.sql("create database app");
  const app = await server.connect("", "app");
  await app.query(`create extension quorate;
    select quorate.init_shard('s1', 's1', '{s1}', array[system_identifier::text]) from pg_control_system()`);
  await app.query("insert into quorate.decisions values (1, 1, 'committed')");
  const unjoined = fakeShards(["s2"], () => {
    throw new Error("no leader");
  });
  const keptWith = async (identifier: string) => {
    await app.query(`update quorate.shards set identifier = ${identifier}`);
    await forgetOldDecisions(sessions.sql, unjoined, Date.now());
    return (await app.query("select from quorate.decisions")).rowCount;
  };
  t.equal(await keptWith("'1'"), 1);
  t.equal(await keptWith("quorate.own_identifier()"), 0, "control");

  await forgetOldDecisions(sessions.sql, unjoined, Date.now() + 10 * marginMs);
  await t.resolves(
    app.query("select quorate.decide('2', $1, '{}')", [Date.now()]),
    "a clock that has been ahead blocks no commit",
  );
});
