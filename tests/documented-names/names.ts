/** The names that this tree offers to programs, as far as its files show them. Nothing here starts a server. */
import { globSync, readFileSync } from "node:fs";
import path from "node:path";
import { buildProgram } from "@quorate/cli/program.ts";
import { clusterFileSchema } from "@quorate/config/cluster-file.ts";
import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import { hostConfigSchema } from "@quorate/config/host-config.ts";
import { orchestratorConfigSchema } from "@quorate/config/orchestrator-config.ts";
import { shardListSchema } from "@quorate/config/shard-list.ts";
import { sidecarConfigSchema } from "@quorate/config/sidecar-config.ts";
import { questions } from "@quorate/web-server/insight.ts";
import { topics } from "@quorate/web-server/routes.ts";
import type { Command } from "commander";
import { type Node, parse as parseSql, type SelectStmt } from "libpg-query";
import { parse, parseAllDocuments } from "yaml";
import { readSources } from "../../scripts/lib/dist.js";
import { repoRoot } from "../../scripts/lib/repo.ts";

/** A subject, such as "command up", and some of what it has, such as "--detach". */
export type Entry = readonly [subject: string, names: readonly string[]];

const read = (file: string): string => readFileSync(path.join(repoRoot, file), "utf8");
const textsOf = (files: string): string[] => globSync(files, { cwd: repoRoot }).map(read);
const wordsIn = (files: string, word: RegExp): string[] =>
  textsOf(files).flatMap((text) => text.match(word) ?? []);

/** Most commands take all of these options, so the list has one word for them. */
const whichCluster = ["--at=", "--cert=", "--dir=", "--shard=", "--tenant=", "--twin"];

/** "=" follows an option that takes a value, and $1 is the first argument. */
function commandsOf(command: Command, words: string): Entry[] {
  const flags = command.options.flatMap(({ long, short, required, optional, argChoices = [] }) => [
    ...[long, short].flatMap((flag) =>
      flag === undefined ? [] : `${flag}${required || optional ? "=" : ""}`,
    ),
    ...argChoices.map((choice) => `${long}=${choice}`),
  ]);
  const values = command.registeredArguments.flatMap(({ argChoices = [] }, at) => [
    `$${at + 1}`,
    ...argChoices.map((choice) => `$${at + 1}=${choice}`),
  ]);
  const below = command.commands.flatMap((each) =>
    [each.name(), ...each.aliases()].flatMap((name) => commandsOf(each, `${words} ${name}`)),
  );
  const together = whichCluster.every((flag) => flags.includes(flag)) ? ["CLUSTER"] : [];
  return [[words, [...together, ...flags, ...values]], ...below];
}

type JsonSchema = {
  readonly properties?: Record<string, JsonSchema>;
  readonly additionalProperties?: JsonSchema | boolean;
  readonly items?: JsonSchema;
  readonly anyOf?: JsonSchema[];
  readonly oneOf?: JsonSchema[];
  readonly allOf?: JsonSchema[];
};

function keysOf(subject: string, schema: JsonSchema | boolean | undefined, at = " "): Entry[] {
  if (typeof schema !== "object") {
    return [];
  }
  const { properties = {}, anyOf = [], oneOf = [], allOf = [], items, additionalProperties } = schema;
  return [
    [`${subject}${at}`.trim(), Object.keys(properties)],
    ...Object.entries(properties).flatMap(([key, each]) => keysOf(subject, each, `${at}.${key}`)),
    ...[...anyOf, ...oneOf, ...allOf, items, additionalProperties].flatMap((each) =>
      keysOf(subject, each, at),
    ),
  ];
}

const schemaOf = (value: unknown): JsonSchema => ({
  properties: Object.fromEntries(
    Object.entries(typeof value === "object" ? (value ?? {}) : {}).map(([key, each]) => [
      key,
      schemaOf(each),
    ]),
  ),
});

function configurations(): Entry[] {
  const files = {
    "cluster.json": clusterFileSchema,
    "gateway.json": gatewayConfigSchema,
    "host.json": hostConfigSchema,
    "orchestrator.json": orchestratorConfigSchema,
    shardsFile: shardListSchema,
    "sidecar.json": sidecarConfigSchema,
  };
  const resources = parseAllDocuments(read("deploy/kubernetes/chart/crds/definitions.yaml"));
  return [
    ...Object.entries(files).flatMap(([file, schema]) =>
      keysOf(`keys ${file}`, schema.toJSONSchema({ io: "input", unrepresentable: "any" }) as JsonSchema),
    ),
    ...resources.flatMap((document) => {
      const { names, versions } = document.toJS().spec;
      return versions.flatMap(({ name, schema }: { name: string; schema: { openAPIV3Schema: JsonSchema } }) =>
        keysOf(`keys ${names.kind}/${name}`, schema.openAPIV3Schema),
      );
    }),
    ...keysOf("keys values.yaml", schemaOf(parse(read("deploy/kubernetes/chart/values.yaml")))),
  ];
}

type Named = Partial<Record<"name" | "colname" | "sval", string> & { val: Node; arg: Node; fields: Node[] }>;

/** The name that a node of a parse tree gives to a parameter, a column or an object. Empty: it gives none. */
function nameOf(node: Node | undefined): string {
  const [{ name, colname, sval, fields, val, arg } = {}] = Object.values(node ?? {}) as Named[];
  const within = fields?.at(-1) ?? val ?? arg;
  return name ?? colname ?? sval ?? (within === undefined ? "" : nameOf(within));
}

/** Functions with their parameters and result columns, and tables and views with their columns. */
async function sqlObjects(): Promise<Entry[]> {
  const script = textsOf("sql/quorate*/*.sql").join("\n").replace(/^\\.*/gm, "");
  const { stmts = [] } = await parseSql(script);
  return stmts.flatMap(({ stmt = {} }): Entry[] => {
    if ("CreateFunctionStmt" in stmt) {
      const { funcname = [], parameters = [] } = stmt.CreateFunctionStmt;
      return [[`sql ${nameOf(funcname.at(-1))}()`, parameters.map(nameOf)]];
    }
    if ("CreateStmt" in stmt) {
      const { relation, tableElts = [] } = stmt.CreateStmt;
      return [[`sql ${relation?.relname}`, tableElts.map(nameOf)]];
    }
    if ("ViewStmt" in stmt) {
      const { view, aliases, query = {} } = stmt.ViewStmt;
      const select = (query as { SelectStmt: SelectStmt }).SelectStmt;
      return [[`sql ${view?.relname}`, (aliases ?? (select.larg ?? select).targetList ?? []).map(nameOf)]];
    }
    return [];
  });
}

/** The gateway gives a prefix to its metrics where it writes them. */
function metrics(): string[] {
  const ofGateway = textsOf("gateway/src/**/*.ts").flatMap((text) => {
    const prefix = /renderMetrics\(format, "(\w+)"/.exec(text)?.[1] ?? "quorate_gateway_";
    const short =
      /\b(?:AddMetric|renderMetrics)\b/.test(text) && text.match(/(?<=(?:add\(|\[)\s*")\w+(?=",\s*")/g);
    return (short || []).map((name) => prefix + name);
  });
  return [...ofGateway, ...wordsIn("{gateway,sidecar,orchestrator}/src/**/*.ts", /(?<=")quorate_\w+(?=")/g)];
}

function words(): Entry[] {
  const routes = (files: string): string[] => wordsIn(files, /(?<=")\/[a-z/-]+(?=": )/g);
  const web = "services/web-server/src/**/*.ts";
  // A container's variables stand for options.
  const ofOptions = wordsIn(
    "cli/src/commands/machine-options.ts",
    /(?<=const variables = \[[^\]]*")\w+(?=")/g,
  ).map((name) => `QUORATE_${name.replace(/[A-Z]/g, "_$&").toUpperCase()}`);
  const listed = [...topics, ...questions.map((name) => `insight/${name}`)];
  return [
    [
      "settings",
      wordsIn("extension/src/**/*.[ch]", /(?<=(?:Variable\(|#define \w+)\s*")quorate\w*\.\w+(?=")/g),
    ],
    ["metrics", metrics()],
    ["routes sidecar", routes("sidecar/src/**/*.ts")],
    ["routes orchestrator", routes("orchestrator/src/**/*.ts")],
    ["routes gateway", routes("gateway/src/**/*.ts")],
    ["routes /api/v1/", [...wordsIn(web, /(?<="(?:GET|POST) \/api\/v1\/)[a-z/]+(?=")/g), ...listed]],
    ["console", wordsIn("gateway/src/admin/*.ts", /(?<=case "|=== ")[A-Z]+(?=")|(?<=^ {2})[A-Z]+(?=: )/gm)],
    ["program gateway", wordsIn("gateway/src/*.ts", /(?<=option\(\s*")--[a-z-]+/g)],
    ["variables", wordsIn("{*,lib/*,services/*}/{src,bin}/**/*.[jt]s", /\bQUORATE_[A-Z_]*[A-Z]\b/g)],
    ["variables", ofOptions],
    ["error codes", wordsIn("{*,lib/*,services/*}/src/*error-codes.ts", /(?<=^ {2})[a-z_]+(?=: \{$)/gm)],
  ];
}

function imports(): Promise<Entry[]> {
  return Array.fromAsync(readSources(repoRoot).published, async ([name, file]) => [
    `import quorate/${name}`,
    Object.keys(await import(path.join(repoRoot, file))),
  ]);
}

export async function namesInFiles(): Promise<Entry[]> {
  return [
    ...commandsOf(
      buildProgram(() => undefined),
      "quorate",
    ),
    ...configurations(),
    ...(await sqlObjects()),
    ...words(),
    ...(await imports()),
  ];
}
