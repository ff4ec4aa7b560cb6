/** The interfaces that a tree's files show: exports and their members, commands, configuration keys, gRPC, metrics, codes, variables. */
import { existsSync, globSync, readFileSync } from "node:fs";
import path from "node:path";
import { pathToFileURL } from "node:url";
import { loadSync } from "@grpc/proto-loader";
import type { Command } from "commander";
import { parse, parseAllDocuments } from "yaml";
import { Classes } from "./classes.ts";
import { Packages } from "./exports.ts";
import { fieldsOf, type Surface } from "./surface.ts";

type Entry = readonly [subject: string, names: readonly string[]];

/** The files that people write, and the exported names under which a release may have their schemas. */
const configurations: Readonly<Record<string, readonly (readonly [string, string])[]>> = {
  "cluster.json": [
    ["@quorate/sidecar/config.ts", "clusterFileSchema"],
    ["@quorate/config/cluster-file.ts", "clusterFileSchema"],
  ],
  "sidecar.json": [
    ["@quorate/sidecar/config.ts", "sidecarConfigSchema"],
    ["@quorate/config/sidecar-config.ts", "sidecarConfigSchema"],
  ],
  "gateway.json": [
    ["@quorate/gateway", "configSchema"],
    ["@quorate/config/gateway-config.ts", "gatewayConfigSchema"],
  ],
  "orchestrator.json": [["@quorate/orchestrator/orchestrator-config.ts", "orchestratorConfigSchema"]],
  "host.json": [["@quorate/config/host-config.ts", "hostConfigSchema"]],
  "shards file": [["@quorate/config/shard-list.ts", "shardListSchema"]],
};

const programs = ["gateway/src/main.ts", "orchestrator/src/orchestrator-main.ts"];
const launchers = ["cli/bin/quorate.js", "orchestrator/bin/quorate.js", "orchestrator/cli/bin/quorate.js"];

/** The first that the tree has. */
async function exported(packages: Packages, names: readonly (readonly [string, string])[]): Promise<unknown> {
  for (const [specifier, name] of names) {
    const file = packages.resolve(specifier);
    if (file !== undefined && packages.namesIn(file).includes(name)) {
      return (await import(pathToFileURL(file).href))[name];
    }
  }
  return undefined;
}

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
  return [[`command ${words}`, [...flags, ...values]], ...below];
}

/** A main file runs when it is imported, so its calls of parseArgs() or of commander are read. */
function flagsOf(root: string, program: string): Entry {
  const main = readFileSync(path.join(root, program), "utf8");
  const [, loaded] = /^await quickly\(\(\) => import\("(.+)"\)\);$/m.exec(main) ?? [];
  const text = loaded === undefined ? main : readFileSync(path.join(root, program, "..", loaded), "utf8");
  const keys = [...text.matchAll(/"?([a-z-]+)"?: \{ type: "(?:string|boolean)"/g)].map(
    ([, key]) => `--${key}`,
  );
  const options = [...text.matchAll(/ption\(\s*"(--[a-z-]+)/g)].map(([, flag = ""]) => flag);
  return [`program ${program}`, [...keys, ...options]];
}

type JsonSchema = {
  readonly properties?: Record<string, JsonSchema>;
  readonly additionalProperties?: JsonSchema | boolean;
  readonly items?: JsonSchema;
  readonly anyOf?: JsonSchema[];
  readonly oneOf?: JsonSchema[];
  readonly allOf?: JsonSchema[];
  readonly enum?: unknown[];
  readonly const?: unknown;
};

/** Keys such as ".pool.size", and the words that a key takes, such as ".logLevel=info". */
function keysOf(schema: JsonSchema | boolean | undefined, at = ""): string[] {
  if (typeof schema !== "object") {
    return [];
  }
  const { properties = {}, anyOf = [], oneOf = [], allOf = [] } = schema;
  return [
    ...Object.entries(properties).flatMap(([key, each]) => [`${at}.${key}`, ...keysOf(each, `${at}.${key}`)]),
    ...[...anyOf, ...oneOf, ...allOf].flatMap((each) => keysOf(each, at)),
    ...keysOf(schema.items, `${at}[]`),
    ...keysOf(schema.additionalProperties, `${at}.*`),
    ...(schema.enum ?? (schema.const === undefined ? [] : [schema.const])).map((word) => `${at}=${word}`),
  ];
}

async function configurationsOf(packages: Packages): Promise<Entry[]> {
  const entries: Entry[] = [];
  for (const [file, names] of Object.entries(configurations)) {
    const schema = (await exported(packages, names)) as
      | { toJSONSchema(options: object): JsonSchema }
      | undefined;
    if (schema !== undefined) {
      entries.push([`keys ${file}`, keysOf(schema.toJSONSchema({ io: "input", unrepresentable: "any" }))]);
    }
  }
  return entries;
}

function kubernetesOf(root: string): Entry[] {
  const chart = path.join(root, "deploy/kubernetes/chart");
  if (!existsSync(chart)) {
    return [];
  }
  const read = (file: string): string => readFileSync(path.join(chart, file), "utf8");
  const resources = parseAllDocuments(read("crds/definitions.yaml")).flatMap((document) => {
    const { names, versions } = document.toJS().spec;
    return versions.map(({ name, schema }: { name: string; schema: { openAPIV3Schema: JsonSchema } }) => [
      `keys ${names.kind}/${name}`,
      keysOf(schema.openAPIV3Schema),
    ]);
  });
  return [...resources, ["keys values.yaml", fieldsOf(parse(read("values.yaml")))]];
}

type Descriptor = {
  readonly field?: readonly { name: string; number: number; label: string; type: string }[];
  readonly value?: readonly { name: string; number: number }[];
};
type Method = { readonly responseStream: boolean; readonly requestStream: boolean };

function grpcOf(root: string): Entry[] {
  // Releases up to 0.2 have their packages at the top level.
  const files = globSync("{lib/proto,proto}/quorate.proto", { cwd: root }).sort();
  const definitions = loadSync(path.join(root, files[0] ?? ""), { keepCase: true });
  return Object.entries(definitions).map(([name, definition]) => {
    if (!("format" in definition)) {
      const methods = Object.entries(definition as Record<string, Method>);
      const arrow = ({ requestStream, responseStream }: Method) =>
        `${requestStream ? " takes a stream" : ""}${responseStream ? " gives a stream" : ""}`;
      return [`grpc ${name}`, methods.map(([method, each]) => `${method}${arrow(each)}`)];
    }
    const { field = [], value = [] } = definition.type as Descriptor;
    return [
      `grpc ${name}`,
      [
        ...field.map((each) => {
          const many = each.label === "LABEL_REPEATED" ? "[]" : "";
          return `${each.name}=${each.number}:${each.type.replace("TYPE_", "").toLowerCase()}${many}`;
        }),
        ...value.map((each) => `${each.name}=${each.number}`),
      ],
    ];
  });
}

/** The product's sources, in the layout of any release. */
export function sourcesOf(root: string): { file: string; text: string }[] {
  return globSync("{*,lib/*,services/*,orchestrator/cli}/src/**/*.ts", { cwd: root })
    .filter((file) => !/^(lab|sim|torture)\//.test(file))
    .map((file) => ({ file, text: readFileSync(path.join(root, file), "utf8") }));
}

/** Also what a small cluster never shows, such as the metrics of shards and fleets. */
function wordsOf(root: string): Entry[] {
  const sources = sourcesOf(root);
  const find = (files: RegExp, word: RegExp): string[] =>
    sources.filter(({ file }) => files.test(file)).flatMap(({ text }) => text.match(word) ?? []);
  return [
    ["metrics in the sources", find(/metric/, /\bquorate_[a-z0-9_]*[a-z0-9]\b/g)],
    ["variables", find(/./, /\bQUORATE_[A-Z_]*[A-Z]\b/g)],
    ["error codes", find(/error-codes\.ts$/, /(?<=^ {2})[a-z_]+(?=: \{$)/gm)],
  ];
}

/** `specifiers`: the exports to look at; by default all that are published. */
export async function staticSurface(root: string, specifiers?: readonly string[]): Promise<Surface> {
  const packages = new Packages(root);
  const exports = packages.surface(specifiers);
  const build = ((await exported(packages, [["@quorate/orchestrator/cli/program.ts", "buildProgram"]])) ??
    (await import(pathToFileURL(path.join(root, "orchestrator/cli/src/program.ts")).href)).buildProgram) as (
    exit: () => void,
  ) => Command;
  return new Map([
    ...exports,
    ...new Classes(packages).surface(exports),
    ...commandsOf(
      build(() => undefined),
      "quorate",
    ),
    ...programs.map((program) => flagsOf(root, program)),
    ["launchers", launchers.filter((file) => existsSync(path.join(root, file)))],
    ...(await configurationsOf(packages)),
    ...kubernetesOf(root),
    ...grpcOf(root),
    ...wordsOf(root),
  ]);
}
