/** Asks the requests of PostgREST's own tests, on its own fixtures, and compares the answers. */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import type { TestPostgres } from "@quorate/lab/servers/plain.ts";
import { type Got, jsonOrText, load, type Result, resultOf, send } from "./exchange.ts";
import { pairsOf, secret, type Wanted } from "./pairs.ts";
import { serve } from "./serve.ts";

const usual = {
  schemas: ["test"],
  extraSearchPath: [],
  anonRole: "postgrest_test_anonymous",
  preRequest: "test.switch_role",
  txEnd: "rollback-allow-override",
  jwtSecret: secret,
};
const stringsIn = (text: string): string[] =>
  [...text.matchAll(/"(?:[^"\\]|\\.)*"/g)].map(([each]) => JSON.parse(each));

/** Our settings for those of the suite. */
const settings: Record<string, (value: string) => object | undefined> = {
  DbAggregates: (value) => ({ aggregates: value.includes("True") }),
  DbAnonRole: () => ({ anonRole: undefined }),
  DbExtraSearchPath: (value) => ({ extraSearchPath: stringsIn(value) }),
  DbMaxRows: (value) => ({ maxRows: Number(/\d+/.exec(value)) }),
  DbPlanEnabled: (value) => ({ plans: value.includes("True") }),
  DbPreRequest: (value) => ({ preRequest: `test.${stringsIn(value).at(-1)}` }),
  DbRootSpec: (value) => ({ rootSpec: stringsIn(value).at(-1) }),
  DbSchemas: (value) => ({ schemas: stringsIn(value) }),
  JwtAudience: (value) => ({ jwtAudience: stringsIn(value)[0] }),
  JwtSecret: (value) =>
    value.includes("Nothing") ? { jwtSecret: undefined } : value.includes("generateSecret") ? {} : undefined,
  JWKS: () => ({}),
  ServerCorsAllowedOrigins: (value) => ({ corsOrigins: value.includes('"') ? stringsIn(value) : ["*"] }),
  OpenApiMode: (value) => ({ openApi: value.includes("Disabled") ? "disabled" : "ignore-privileges" }),
};

function faultsOf(got: Got, wanted: Wanted): string[] {
  const faults = got.status === wanted.status ? [] : [`status ${got.status}, not ${wanted.status}`];
  const body = got.body.toString();
  if (wanted.body !== undefined && !isDeepStrictEqual(jsonOrText(body), jsonOrText(wanted.body))) {
    faults.push(`body ${body.slice(0, 330)}, not ${wanted.body.slice(0, 330)}`);
  }
  // The length depends on the spaces in JSON.
  for (const [name, value] of wanted.headers.filter(([each]) => each !== "Content-Length")) {
    const values = got.headers[name.toLowerCase()] ?? [];
    if (
      value === null
        ? values.length > 0
        : !values.some((each) => (typeof value === "string" ? each === value : each.includes(value.part)))
    ) {
      faults.push(`${name} ${values}, not ${JSON.stringify(value)}`);
    }
  }
  return faults;
}

export async function judgeSpec(postgres: TestPostgres, checkout: string): Promise<Result[]> {
  const directory = path.join(checkout, "test/spec");
  await postgres.sql("create database spec");
  await load(
    postgres,
    "spec",
    ["database", "roles", "schema", "jwt", "jsonschema", "privileges", "data"].map(
      (name) => `${directory}/fixtures/${name}.sql`,
    ),
  );
  await postgres.sql("analyze; alter role trusted set app.settings.app_host = localhost", "spec");
  const pairs = globSync(`${directory}/Feature/**/*.hs`)
    .sort()
    .flatMap((file) =>
      pairsOf(readFileSync(file, "utf8")).map((pair) => ({
        ...pair,
        id: `${path.basename(file, "Spec.hs")}:${pair.line}`,
      })),
    );
  const results: Result[] = [];
  for (const [configuration, group] of Map.groupBy(pairs, (pair) => pair.configuration)) {
    const changes = [...configuration.matchAll(/config(\w+)\s*=(.*?)(?=,\s*config|$)/gs)];
    const unknown = changes.find(([, name = "", value = ""]) => settings[name]?.(value) === undefined)?.[1];
    if (unknown !== undefined) {
      results.push(
        ...group.map(
          ({ id }): Result => ({
            id,
            outcome: "skipped",
            note: `The judge doesn't translate the setting ${unknown}.`,
          }),
        ),
      );
      continue;
    }
    const server = await serve(
      postgres,
      "spec",
      Object.assign({}, usual, ...changes.map(([, name = "", value = ""]) => settings[name]?.(value))),
    );
    try {
      for (const pair of group) {
        // The steps in Rollback depend on each other, and most take their headers as arguments.
        if ("unread" in pair || pair.id.startsWith("Rollback:")) {
          results.push({ id: pair.id, outcome: "skipped", note: "The pair is computed by Haskell code." });
          continue;
        }
        const faults = await send(server.port, pair.sent).then(
          (got) => faultsOf(got, pair.wanted),
          (error) => [String(error)],
        );
        results.push(
          resultOf(
            pair.id,
            faults.length === 0 ? [] : [`${pair.sent.method} ${pair.sent.url} (${pair.title})`, ...faults],
          ),
        );
      }
    } finally {
      await server.stop();
    }
  }
  return results;
}
