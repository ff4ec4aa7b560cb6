// needs: postgres
import { parseSync } from "libpg-query";
import t from "tap";
import {
  ComputedInsert,
  deadlockVictims,
  describePlan,
  explainedByShards,
  explainRows,
  mapFromJson,
  passwordOf,
  planStatement,
  route,
  type Wait,
  withVerifier,
} from "../src/index.ts";
import { statementOf, statementsOf } from "./lib/schemas.ts";

const columns = [{ name: "k", type: "integer" }];
const json = {
  version: 3,
  schemaVersion: 7,
  home: "s1",
  shards: ["s1", "s2"].map((name) => ({ name, identifier: "7000000000000000001" })),
  groups: [
    {
      name: "g",
      type: "integer",
      ranges: [
        { low: 2 ** 31, shard: "s2" },
        { low: 0, shard: "s1" },
      ],
    },
  ],
  relations: [
    { schema: "public", name: "a", kind: "sharded", group: "g", key: "k", place: null, columns },
    { schema: "public", name: "r", kind: "reference", columns },
    { schema: "other", name: "s", kind: "single", place: "s2", columns: null },
    { schema: "public", name: "v", kind: "view", definition: " SELECT k FROM public.a;", columns },
    { schema: "public", name: "broken", kind: "view", definition: "SELECT (", columns },
  ],
  routines: [
    { schema: "public", name: "f", volatile: false, key: { group: "g", position: 0, name: null } },
    { schema: "public", name: "f", volatile: true, key: null },
  ],
  schemas: ["public", "other", "empty"],
};
const load = (value: unknown) => mapFromJson(value, (text) => parseSync(text).stmts);
const map = load(json);
const planned = (text: string) => planStatement(statementOf(text).node, { map, searchPath: ["public"] });

t.test("the map from JSON", async (test) => {
  test.equal(map.version, "3.7");
  test.ok(map.schemas.has("empty"));
  test.match(map.schemas.get("public")?.routines.get("f"), { volatile: true, key: { position: 0 } });
  test.match(describePlan(planned("SELECT FROM v WHERE k = 1")), /^one \(1\)/);
  test.equal(describePlan(planned("TABLE other.s")), "at s2");
  test.equal(describePlan(planned("TABLE broken")), "refused: too_complex (the view broken)");
  test.same(planned("DELETE FROM r"), { kind: "everywhere", changes: "rows" });
  test.same(planned("DROP TABLE r"), { kind: "everywhere", changes: "definitions" });
  const damages: [string, string][] = [
    ['"low":0', '"low":1'],
    ['"low":2147483648', '"low":0'],
    ['"place":"s2"', '"place":"s9"'],
    ['"key":"k"', '"key":"x"'],
    ['"name":"g"', '"name":"h"'],
    ['"reference"', '"newer"'],
  ];
  for (const [sound, damaged] of damages) {
    test.throws(() => load(JSON.parse(JSON.stringify(json).replace(sound, damaged))), /malformed/, damaged);
  }
  test.throws(() => load(null), /malformed/);
  test.ok(load({ ...json, keyHash: 1 }));
  test.throws(() => load({ ...json, keyHash: 2 }), { code: "newer_format" });
});

t.test("a text of several statements", async (test) => {
  const rule = "CREATE RULE r AS ON INSERT TO a DO (SELECT 1; SELECT 2)";
  const text = `;SELECT 'é;€😀' ; /* ; */ ${rule};;\nSELECT $$;$$ -- last`;
  const statements = statementsOf(text);
  test.same(
    statements.map((each) => each.text.trim()),
    ["SELECT 'é;€😀'", rule, "SELECT $$;$$ -- last"],
  );
  for (const { text: own, offset } of statements) {
    test.ok([...text].slice(offset).join("").startsWith(own), `begins at character ${offset}`);
  }
  test.same(statementsOf("; -- nothing"), []);
});

t.test("passwords", async (test) => {
  const verifier = `SCRAM-SHA-256$4096:c2FsdA==$${"A".repeat(43)}=:${"B".repeat(43)}=`;
  const cases: [string, string][] = [
    ["CREATE ROLE password PASSWORD 'sécret' VALID UNTIL 'infinity'", "sécret"],
    ["create user \"é password 'x'\" /* password 'y' */ encrypted password'se''cret'login", "se'cret"],
    ["ALTER ROLE a PASSWORD E'se\\'' \n'cr\\'et' LOGIN", "se'cr'et"],
    ["ALTER USER CURRENT_USER WITH PASSWORD $x$se$$cret$x$", "se$$cret"],
    ["ALTER ROLE a PASSWORD U&'s!0065cret' UESCAPE '!' LOGIN", "secret"],
    ["ALTER ROLE a PASSWORD 'md5secret'", "md5secret"],
  ];
  const rest = (text: string, password: string): string =>
    JSON.stringify(statementOf(text).node, (name, value) =>
      name.endsWith("location") || value === password ? 0 : value,
    );
  for (const [text, password] of cases) {
    test.equal(passwordOf(statementOf(text)), password);
    test.equal(rest(withVerifier(statementOf(text), verifier), verifier), rest(text, password), text);
  }
  for (const password of ["NULL", "''", `'${verifier}'`, `'md5${"0".repeat(32)}'`]) {
    test.equal(passwordOf(statementOf(`ALTER ROLE a PASSWORD ${password}`)), undefined, password);
  }
  test.equal(passwordOf(statementOf("CREATE USER MAPPING FOR a SERVER s OPTIONS (password 'x')")), undefined);
});

t.test("EXPLAIN (SHARDS)", async (test) => {
  const explained = (text: string): string[] | undefined => {
    const node = explainedByShards(statementOf(text));
    const plan = node && planStatement(node, { map, searchPath: ["public"] });
    return plan && explainRows(plan, route(plan, []), map);
  };
  test.same(explained("EXPLAIN (SHARDS) TABLE other.s"), ["Runs on s2", "  Plan: at s2"]);
  test.same(explained("explain (shards on) DELETE FROM a"), [
    "Runs on s1, s2, in one transaction",
    "  Plan: each",
  ]);
  test.match(explained("EXPLAIN (SHARDS) TABLE a"), [/^Runs pieces on s1, s2, and the rest on one of them/]);
  test.match(explained("EXPLAIN (SHARDS) UPDATE a SET k = length(set_config('a.b', 'c', true))"), [
    /^Refused: can't call set_config/,
    /Hint: Call it in a statement of its own/,
  ]);
  test.match(explained("EXPLAIN (SHARDS) INSERT INTO a VALUES (1), (2), (3), (4)"), [
    /^Each row/,
    /on s\d$/,
    /on s\d$/,
  ]);
  for (const options of ["", "(VERBOSE)", "(SHARDS off)", "(SHARDS, ANALYZE)"]) {
    test.equal(explained(`EXPLAIN ${options} TABLE a`), undefined, options);
  }
});

t.test("deadlocks over shards", async (test) => {
  /** "ab1": a waits for b on s1. Later letters are younger. */
  const waits = (text: string, since = "then"): Wait[] =>
    text
      .split(" ")
      .map(([waiter = "", holder = "", shard]) => ({ waiter, holder, shard: `s${shard}`, since }));
  const victims = (text: string, later = waits(text)) =>
    deadlockVictims(waits(text), later, (name) => name.charCodeAt(0));
  test.same(victims("ab1 ba2"), ["b"]);
  test.same(victims("ab1 bc1 ca2 za1"), ["c"], "who only waits for a cycle is spared");
  test.same(victims("ab1 ba2 cd1 dc3"), ["d", "b"]);
  test.same(victims("ac1 ca2 bc1 cb2"), ["c"], "one victim ends both cycles");
  test.same(victims("ab1 bc2"), []);
  test.same(victims("ab1 ba1"), [], "PostgreSQL finds this one");
  test.same(victims("ab1 bc2", waits("ab1 ba2")), [], "a wait that only one round shows");
  test.same(
    victims("ab1 ba2", [...waits("ab1"), ...waits("ba2", "now")]),
    [],
    "a new wait for the same holder",
  );
  const tie = waits("ab1 ba2");
  test.same(
    deadlockVictims(tie, tie, () => 0),
    deadlockVictims(tie, tie.toReversed(), () => 0),
  );
});

t.test("the query of an INSERT may end in a number with a point", async (test) => {
  const setting = { map: mapFromJson(json, (text) => parseSync(text).stmts), searchPath: ["public"] };
  const queryOf = (rest: string) => new ComputedInsert(statementOf(`INSERT INTO a ${rest}`), setting).query();
  test.match(queryOf("SELECT 1. RETURNING k"), "(SELECT 1.)");
  test.match(queryOf("SELECT 1. ON CONFLICT DO NOTHING"), "(SELECT 1.)");
  test.match(queryOf("SELECT 1 RETURNING a.returning"), "(SELECT 1)", "control: a column of that name");
});
