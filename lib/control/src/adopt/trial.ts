/**
 * Compares what a server's data needs with what this machine has. A throwaway server answers that, with the extensions
 * of the catalogue that the data uses, so nothing has to be copied first.
 */
import { existsSync } from "node:fs";
import { rm } from "node:fs/promises";
import path from "node:path";
import { makePostgresTempDirectory, messageOf } from "@quorate/common";
import { BundleStore, readPiece } from "@quorate/config/bundles/store.ts";
import { makeView } from "@quorate/config/bundles/view.ts";
import type { Finding } from "@quorate/config/import-spec.ts";
import { libraryNames, moduleName } from "@quorate/config/paused-libraries.ts";
import { catalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import { quoteIdentifier, quoteLiteral } from "@quorate/wire/quote.ts";
import { say } from "../report.ts";
import { type Build, buildSql, type Collation, type Facts } from "./facts.ts";
import { blocks, judgeBuild, listed, useImport, warns } from "./findings.ts";
import { makePostgresDirectory, PrivateServer, runProgram } from "./private-server.ts";
import type { Sql } from "./sql.ts";

/** `file` is in the cache or in the installation. */
export type NeededBundle = { readonly name: string; readonly sha256: string; readonly file: string };

export type Trial = {
  readonly findings: readonly Finding[];
  /** Those of the given ones that work here. */
  readonly settings: Readonly<Record<string, string>>;
  readonly bundles: readonly NeededBundle[];
};

type Texts = Readonly<Record<string, string>>;

const preloadSettings = ["shared", "session", "local"].map((kind) => `${kind}_preload_libraries`);
/** The throwaway server lacks the objects that these settings name. */
const namesObjects = /^(default_(tablespace|table_access_method|text_search_config)|temp_tablespaces)$/;
const byHand = "Install it by hand on every machine (docs/extensions.md#extensions-that-you-install-by-hand)";

function hasLibrary(binDir: string, name: string): boolean {
  const file = path.resolve(binDir, "../lib", name.replace(/^\$libdir\//, ""));
  return existsSync(`${file}.so`) || existsSync(file);
}

async function getBundles(facts: Facts, settings: Texts, binDir: string) {
  const prefix = path.dirname(binDir);
  const extensions = facts.databases
    .flatMap((each) => each.extensions.map(({ name }) => name))
    .filter((name) => !existsSync(path.join(prefix, "share/extension", `${name}.control`)));
  const libraries = [
    ...libraryNames(settings["shared_preload_libraries"]),
    ...facts.logicalSlots.map(({ plugin }) => plugin),
  ].flatMap((name) => (hasLibrary(binDir, name) ? [] : [moduleName(name)]));
  const entries = catalogue.filter(
    (entry) =>
      entry.extensions.some((name) => extensions.includes(name)) ||
      [entry.name, ...entry.preload].some((name) => libraries.includes(name)),
  );
  const [bundles, preloads, findings] = [[] as NeededBundle[], [] as string[], [] as Finding[]];
  for (const { name } of entries) {
    try {
      const { makeBundle } = await import("@quorate/config/programs/bundles/make.ts");
      say(`getting ${name} from the catalogue`);
      const { file, sha256, manifest } = await makeBundle(name, { prefix });
      bundles.push({ name, sha256, file });
      preloads.push(...manifest.preload);
      findings.push(...manifest.warnings.flatMap((text) => warns(true, "bundle", text)));
    } catch (error) {
      findings.push(...blocks(true, "bundle", `This machine can't get ${name}: ${messageOf(error)}`));
    }
  }
  return { bundles, preloads, findings };
}

export async function storeBundles(nodeDir: string, bundles: readonly NeededBundle[]): Promise<string[]> {
  const store = new BundleStore(nodeDir);
  for (const { sha256, file } of bundles) {
    await store.receive(sha256, (start) => readPiece(file, start));
    await store.unpacked(sha256);
  }
  return bundles.map(({ sha256 }) => store.treeOf(sha256));
}

/** Returns what is wrong with the collation on this machine. */
async function whyNotSorted(sql: Sql, collation: Collation): Promise<string | undefined> {
  const { provider, locale, systemLocales, versions } = collation;
  for (const name of systemLocales) {
    if (!(await sql.query("select set_config('lc_time', $1, true)", [name]).catch(() => false))) {
      return `needs the locale ${name}, which this machine lacks (Debian has it in the package locales-all)`;
    }
  }
  // Unlike CREATE COLLATION, this takes locales of every encoding.
  await sql.query(
    "update pg_database set datlocprovider = $1, datcollate = $2, datlocale = $2 where oid = 1",
    [provider, locale],
  );
  const { own } = await sql
    .row<{ own: string | null }>("select pg_database_collation_actual_version(1) as own")
    .catch((error: unknown) => ({ own: `none (${messageOf(error)})` }));
  const other = versions.find((version) => version !== own);
  return other === undefined
    ? undefined
    : `has version ${other ?? "none"} of ${provider === "i" ? "ICU's " : ""}${locale}, and this machine has version ${own ?? "none"}`;
}

async function judgeCollations(sql: Sql, { databases }: Facts): Promise<Finding[]> {
  const all = databases.flatMap(({ name, collations }) =>
    collations.map((each) => ({ ...each, database: name })),
  );
  const findings: Finding[] = [];
  for (const same of Map.groupBy(all, ({ database: _, ...each }) => JSON.stringify(each)).values()) {
    const [first] = same as [(typeof all)[number]];
    const why = await whyNotSorted(sql, first);
    findings.push(
      ...blocks(
        why !== undefined,
        "collation",
        `In ${listed(same.map(({ database }) => database))}, ${first.name} ${why}. Indexes could miss rows.`,
        "Use machines with the old server's release of the operating system, and its locales.",
        `If the old server reports a version mismatch itself, run REINDEX and REFRESH COLLATION VERSION there. ${useImport}`,
      ),
    );
  }
  return findings;
}

/** A library serves the versions from which its scripts can update. */
const fitSql = `select default_version as own, default_version = $2 or exists (
    select from pg_extension_update_paths(name) where source = $2 and target = default_version and path is not null
  ) as fits from pg_available_extensions where name = $1`;

async function judgeExtensions(sql: Sql, facts: Facts, binDir: string): Promise<Finding[]> {
  const all = facts.databases.flatMap(({ name, extensions }) =>
    extensions.map((each) => ({ ...each, database: name })),
  );
  const findings: Finding[] = [];
  for (const same of Map.groupBy(all, ({ name, version }) => `${name} ${version}`).values()) {
    const [{ name, version }] = same as [(typeof all)[number]];
    const [here] = await sql.query<{ own: string; fits: boolean }>(fitSql, [name, version]);
    findings.push(
      ...blocks(
        here?.fits !== true,
        "extension",
        `The extension ${name} ${version} is used in ${listed(same.map(({ database }) => database))}, but this machine ${here === undefined ? "lacks it" : `has ${here.own}, which can't serve that version`}.`,
        `${byHand}, or drop it.`,
      ),
    );
  }
  const missing = [
    ...facts.databases.flatMap(({ libraries }) => libraries),
    ...facts.sessionLibraries,
    ...facts.logicalSlots.map(({ plugin }) => plugin),
  ].filter((name) => !hasLibrary(binDir, name));
  const text = `Functions, slots or settings of roles need libraries that this machine lacks: ${listed(missing)}.`;
  return [...findings, ...blocks(missing.length > 0, "library", text, `${byHand}, or drop what needs it.`)];
}

/**
 * A library that was built for a newer minor release can need symbols that this server lacks. Other errors come from
 * the library's own code, for example because it wants to be preloaded, so they show that it fits.
 */
async function judgeLoading(sql: Sql, libraries: readonly string[], binDir: string): Promise<Finding[]> {
  const findings: Finding[] = [];
  for (const name of new Set(libraries.filter((each) => hasLibrary(binDir, each)))) {
    const why = await sql.query(`load ${quoteLiteral(name)}`).then(() => "", messageOf);
    findings.push(
      ...blocks(
        /^(could not load|incompatible) library/.test(why),
        "library",
        `This machine's PostgreSQL can't load ${name}: ${why}.`,
        "Install a build of it for this minor release of PostgreSQL on every machine, or drop what needs it.",
      ),
    );
    // The session is kept if it has survived, because a library may use the symbols of an earlier one.
    await sql.query("select").catch(() => sql.end());
  }
  return findings;
}

/** `ofBundles`: the nodes preload these by themselves, and only once they have them. */
async function trySettings(sql: Sql, given: Texts, binDir: string, ofBundles: readonly string[]) {
  const [settings, findings] = [{} as Record<string, string>, [] as Finding[]];
  for (const [name, value] of Object.entries(given)) {
    if (preloadSettings.includes(name)) {
      const wanted = libraryNames(value).filter((each) => !ofBundles.includes(moduleName(each)));
      const missing = wanted.filter((each) => !hasLibrary(binDir, each));
      const text = `This machine lacks libraries of ${name}, so the cluster will run without them: ${listed(missing)}.`;
      findings.push(...warns(missing.length > 0, "preload", text, `If you need one: ${byHand}.`));
      settings[name] = wanted.filter((each) => !missing.includes(each)).join();
      continue;
    }
    try {
      if (!namesObjects.test(name)) {
        await sql.query(`alter system set ${quoteIdentifier(name)} = ${quoteLiteral(value)}`);
      }
      settings[name] = value;
    } catch (error) {
      findings.push(...warns(true, "setting", `The setting ${name} is left out: ${messageOf(error)}.`));
    }
  }
  return { settings, findings };
}

export async function tryHere(facts: Facts, given: Texts, programs: string): Promise<Trial> {
  const { bundles, preloads, findings } = await getBundles(facts, given, programs);
  const scratch = await makePostgresTempDirectory("quorate-trial-");
  try {
    const data = path.join(scratch, "data");
    await makePostgresDirectory(data);
    const initdb = [
      "-D",
      data,
      "-U",
      "postgres",
      "-E",
      "UTF8",
      "--locale=C",
      "--no-sync",
      "--set=huge_pages=off",
    ];
    await runProgram(programs, "initdb", initdb);
    process.umask(0o022); // PostgreSQL's user must be able to read the view
    const trees = await storeBundles(scratch, bundles);
    const binDir =
      trees.length === 0 ? programs : await makeView(path.join(scratch, "view"), programs, trees);
    const server = new PrivateServer({ binDir, data, run: scratch }, "postgres");
    try {
      await server.start({ fsync: "off", shared_buffers: "16MB" });
      const { sql } = server;
      const tried = await trySettings(sql, given, binDir, preloads);
      const libraries = [
        ...preloadSettings.flatMap((name) => libraryNames(given[name])),
        ...facts.sessionLibraries,
        ...facts.databases.flatMap((each) => [...each.extensionLibraries, ...each.libraries]),
        ...facts.logicalSlots.map(({ plugin }) => plugin),
      ];
      const all = [
        ...judgeBuild(facts.build, await sql.row<Build>(buildSql)),
        ...(await judgeCollations(sql, facts)),
        ...findings,
        ...(await judgeExtensions(sql, facts, binDir)),
        ...(await judgeLoading(sql, libraries, binDir)),
        ...tried.findings,
      ];
      return { findings: all, settings: tried.settings, bundles };
    } finally {
      await server.stop("SIGQUIT");
    }
  } finally {
    await rm(scratch, { recursive: true, force: true, maxRetries: 5 });
  }
}
