// needs: postgres
/**
 * The scenarios in testdata/: a comment, a request, "----", its statements and its answer from a real PostgreSQL.
 * `REWRITE=1` writes what happens now; read the difference before you keep it.
 */
import { globSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { Random } from "@quorate/lab/random.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import t from "tap";
import {
  type Answer,
  catalogStatement,
  type DatabaseError,
  databaseErrorAnswer,
  type Plan,
  plan,
  type Rows,
  readSchema,
  type Statement,
} from "../src/index.ts";

const directory = path.join(import.meta.dirname, "../testdata");
const server = await startPostgres({ jit: "off", autovacuum: "off" });
const client = new pg.Client({
  host: server.socket,
  port: server.port,
  user: "postgres",
  types: { getTypeParser: () => String },
});
t.teardown(() => client.end().finally(() => server.stop()));
await client.connect();
await client.query(readFileSync(path.join(directory, "shop.sql"), "utf8"));
const rowsOf = async (statement: Statement): Promise<Rows> =>
  (await client.query({ ...statement, rowMode: "array" })).rows;
const schema = readSchema(await rowsOf(catalogStatement(["public"])));

/** A line with method and URL, then headers. `body:` and `options:` are written like headers. */
function planned(text: string): Plan {
  const [first = "", ...rest] = text.split("\n").filter((line) => !line.startsWith("#"));
  const [method = "", url = ""] = first.split(/ (.*)/);
  const {
    body = "",
    options = "{}",
    ...headers
  } = Object.fromEntries(rest.map((line) => line.split(/: (.*)/)));
  return plan({ method, url, headers, body: Buffer.from(body.replaceAll("⏎", "\n")) }, schema, {
    schemas: ["public"],
    aggregates: true,
    ...JSON.parse(options),
  });
}

async function run(work: Plan): Promise<{ answer: Answer; commit: boolean }> {
  if (work.kind === "answer") {
    return { answer: work.answer, commit: false };
  }
  await client.query(work.readOnly ? "begin read only" : "begin");
  try {
    const results: Rows[] = [];
    for (const statement of work.statements) {
      results.push(await rowsOf(statement));
    }
    return work.finish(results);
  } catch (error) {
    if (!(error instanceof pg.DatabaseError)) {
      throw error;
    }
    return { answer: databaseErrorAnswer(error as DatabaseError, false), commit: false };
  } finally {
    await client.query("rollback");
  }
}

async function described(request: string): Promise<string> {
  const work = planned(request);
  const { answer, commit } = await run(work);
  const lines =
    work.kind === "answer"
      ? []
      : work.statements.map(
          ({ text, values }) =>
            `${text.replace(/current_setting\('response.*?status', true\)/, "…")} -- ${JSON.stringify(values)}`,
        );
  if (work.kind === "work" && !work.readOnly) {
    lines.push(`end: ${work.end}; ${commit ? "committed" : "rolled back"}`);
  }
  const headers = answer.headers
    .map((each) => each.join(": "))
    .filter((each) => !/^(?:Vary|Proxy-Status|Content-Location|Content-Type: application\/json)/.test(each));
  return [...lines, [answer.status, ...headers].join(" | "), String(answer.body).replaceAll(", \n ", ",")]
    .join("\n")
    .trimEnd();
}

const requests: string[] = [];
for (const file of globSync(path.join(directory, "*.txt")).sort()) {
  const cases = readFileSync(file, "utf8")
    .trimEnd()
    .split("\n\n")
    .map((each) => each.split("\n----\n"));
  requests.push(...cases.map(([request = ""]) => request.replace(/^#.*\n/gm, "")));
  t.test(path.basename(file), async (test) => {
    const written: string[] = [];
    for (const [request = "", wanted] of cases) {
      const got = await described(request);
      test.equal(got, wanted, request.split("\n")[0] ?? "");
      written.push(`${request}\n----\n${got}\n`);
    }
    if (process.env["REWRITE"] === "1") {
      writeFileSync(file, written.join("\n"));
    }
  });
}

t.test("requests of equal shape have equal statements", async (test) => {
  const textOf = (request: string): string | undefined => {
    const work = planned(request);
    return work.kind === "work" ? work.statements[0]?.text : request;
  };
  test.equal(
    textOf("GET /products?id=in.(1)&limit=1&offset=0"),
    textOf("GET /products?id=in.(2,3)&limit=5&offset=7"),
  );
  test.equal(
    textOf('POST /products\nbody: {"id":1,"title":null}'),
    textOf('POST /products\nbody: {"title":"x","id":2}'),
  );
  test.equal(
    textOf('POST /products\nbody: [{"id":1},{"id":2}]'),
    textOf('POST /products\nbody: [{"id":1},{"id":2},{"id":3}]'),
  );
});

t.test("a short request can't make a huge statement", async (test) => {
  const nested = (depth: number): string =>
    `GET /customers?select=${"referrer(".repeat(depth)}id${")".repeat(depth)}`;
  const doubling = (depth: number): string =>
    nested(depth) +
    Array.from(
      { length: depth },
      (_, at) => `&${"referrer.".repeat(at)}or=(referrer.is.null,referrer.is.null)`,
    ).join("");
  test.match(await described(nested(5_000)), /at most 32 levels/);
  test.match(await described(doubling(30)), /more than 1000 subqueries/);
  test.match(await described(doubling(3)), /^200/m, "control");
  test.match(
    await described(
      `POST /products?columns=id,title\nprefer: missing=default\nbody: [${"{},".repeat(40_000)}{}]`,
    ),
    /more than 65000/,
  );
});

t.test("a body of countless tiny parts is refused before it is taken apart", async (test) => {
  for (const [type = "", body] of [
    ["application/json", `[${"{},".repeat(100_000)}{}]`],
    ["application/json", "[".repeat(500_001) + "]".repeat(500_001)],
    ["text/csv", "id⏎".repeat(100_002)],
    ["text/csv", ",".repeat(500_001)],
    ["application/x-www-form-urlencoded", "a&".repeat(2_001)],
  ]) {
    for (const target of ["/products", "/rpc/add"]) {
      const work = planned(`POST ${target}\ncontent-type: ${type}\nbody: ${body}`);
      test.ok(work.kind === "answer" && /The body has more than/.test(String(work.answer.body)), type);
    }
  }
  test.equal(planned(`POST /products\nbody: {"title":"\\"${",".repeat(600_000)}"}`).kind, "work", "control");
});

t.test("a field is no way to call a function that takes any row", async (test) => {
  for (const query of ["select=json_agg", "select=array_agg->0", "pg_column_size=gt.1", "order=to_jsonb"]) {
    test.match(await described(`GET /orders?${query}`), /^400\n.*42703/, query);
  }
  test.match(await described("GET /orders?select=count"), /^200/m, "control");
  test.match(await described("GET /orders?select=xmin"), /^200/m, "control");
});

t.test("what looks like a filter but chooses no rows changes none", async (test) => {
  for (const method of ["DELETE", "PATCH"]) {
    const kindOf = (query: string) => planned(`${method} /orders?${query}\nbody: {"customer":1}`).kind;
    test.equal(kindOf("order=eq.desc"), "answer");
    test.equal(kindOf("select=customers!inner(id)&customers.id=eq.2&id=gt.0"), "answer");
    test.equal(kindOf("select=customers(id)&customers.id=eq.2"), "answer");
    test.equal(
      kindOf("select=customers!inner(id)&customers.id=eq.2&customers=not.is.null"),
      "work",
      "control",
    );
  }
});

t.test("damaged requests get an answer, and never break out of quotes", async (test) => {
  const random = new Random(1);
  const pieces = [
    ..."\"'\\(),.:!*&={}[]%",
    "->",
    "::",
    "...",
    "__proto__",
    "constructor",
    ";--",
    "';--",
    '";--',
    '\\";--',
    "%00",
  ];
  const usable = requests.filter((request) => !request.includes("options:"));
  const escaped: string[] = [];
  for (let round = 0; round < 10_000; round++) {
    let request = random.pick(usable);
    for (let edits = round % 3; edits >= 0; edits--) {
      const at = random.pick([...request.split("").keys()]);
      request = request.slice(0, at) + random.pick(pieces) + request.slice(at);
    }
    const work = planned(request);
    const bare =
      work.kind === "work"
        ? work.statements.map(({ text }) => text.replace(/"[^"]*"|E'(?:[^'\\]|\\.|'')*'|'[^']*'/gs, ""))
        : [];
    escaped.push(...bare.filter((text) => /[;"'\\]|--|\/\*/.test(text)));
  }
  test.same(escaped, []);
});

t.test("OpenAPI lists what the role may use, and its references resolve", async (test) => {
  await client.query(
    'create role reader; grant select on orders, "odd {view" to reader; revoke all on function add from public; set role reader',
  );
  const text = String((await run(planned("GET /"))).answer.body);
  await client.query("reset role");
  const document = JSON.parse(text);
  test.same(Object.keys(document.definitions).sort(), ["odd {view", "orders"]);
  test.notOk(document.paths["/rpc/add"]);
  test.match(document.paths["/rpc/total"].post.parameters[0].schema, {
    required: ["n"],
    properties: { n: { type: "array" } },
  });
  test.match(document.definitions.orders.properties.customer, {
    type: "integer",
    description: "<fk table='customers' column='id'/>",
  });
  test.same(
    [...text.matchAll(/"#\/(\w+)\/([^"]*)"/g)].filter(
      ([, section = "", name = ""]) => !document[section][decodeURIComponent(name)],
    ),
    [],
  );
});
