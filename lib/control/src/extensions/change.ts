/**
 * quorate extension add | update | remove. A new list of bundles is tried on every node of every shard before any shard
 * stores it. Each step looks at what is there, so the same command finishes an interrupted one.
 */
import { hostname } from "node:os";
import { messageOf } from "@quorate/common";
import { bundleManifestSchema } from "@quorate/config/bundle.ts";
import { bundlesIn, forMajor, type ListedBundle, listedBundleSchema } from "@quorate/config/bundles/list.ts";
import { findInCatalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import type { BundleContents } from "@quorate/proto/management.ts";
import { z } from "zod";
import { settingItems } from "../declared/plan.ts";
import { type Deployment, programsOf } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { coveredShards } from "../deployment/shard-set.ts";
import { bad, cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { checkJob, decided, finalError, isResumed, recall, remember } from "../jobs/steps.ts";
import { type Consent, confirmOnShards } from "../leader/consent.ts";
import { addToResult, say, shellWord, showSteps, warn } from "../report.ts";
import { checkNoUpgrade } from "../upgrades/major/clusters.ts";
import { dropOnNodes, nodeLabel, rollOut, type Surveyed, survey, tryOnNodes } from "./rollout.ts";
import { addLibraries, bringToLeader, cataloguedName, checkSource, type ForPrograms } from "./sources.ts";
import { updateDatabases } from "./sql-update.ts";
import { librariesToKeep, obstaclesTo, type Provided, usesBySettings, usesIn } from "./uses.ts";

export type SourceOptions = Consent & {
  readonly source: string;
  /** For a later upgrade to this major version. */
  readonly major?: number;
  readonly binDir?: string;
  readonly prebuilt?: boolean;
  readonly preload?: readonly string[];
  readonly dryRun?: boolean;
};

/** Home comes first. */
type Shards = readonly [Surveyed, ...Surveyed[]];

async function surveyAll(cluster: Deployment): Promise<Shards> {
  const [home = cluster, ...others] = await coveredShards(cluster);
  const shards: Shards = [await survey(home), ...(await Promise.all(others.map(survey)))];
  await checkNoUpgrade(cluster);
  return shards;
}

/** A change of the extensions also finishes a rollout of settings whose restart was left for later. */
async function hasPendingSettings({ shard }: Surveyed): Promise<boolean> {
  const { settings, previousSettings } = await askLeader(shard, "record", {});
  return settingItems(settings, previousSettings).some(({ isUnfinished }) => isUnfinished);
}

async function programsFor({ shard, major: own }: Surveyed, options: SourceOptions): Promise<ForPrograms> {
  const { major = own, binDir } = options;
  if (major < own || (major === own && binDir !== undefined)) {
    throw bad(`--major and --bin-dir prepare an upgrade to a later PostgreSQL, but the cluster runs ${own}`);
  }
  if (major === own) {
    return { major, localBinDir: shard.file.binDir };
  }
  const local = await (binDir === undefined ? programsOf(shard).binDirFor(major) : undefined);
  return { major, binDir: binDir ?? local, localBinDir: local };
}

/** The files are replaced before the databases are updated, and a sharded one is updated only later, by its user. */
async function withLibrariesInUse(shards: Shards, bundle: BundleContents): Promise<BundleContents> {
  const [home] = shards;
  const present = forMajor(home.listed, home.major).find(({ name }) => name === bundle.name);
  const old = home.contents.get(present?.sha256 ?? "");
  if (
    bundle.major !== home.major ||
    old === undefined ||
    old.modules.every((each) => bundle.modules.includes(each))
  ) {
    return bundle;
  }
  const uses = await Promise.all(shards.map(({ shard }) => usesIn(shard)));
  const kept = librariesToKeep(old, bundle, uses.flat());
  if (kept.length === 0) {
    return bundle;
  }
  say(`keeping the libraries that databases still use: ${kept.join(", ")}`);
  return addLibraries(home.shard, bundle, old, kept);
}

/** The job remembers the bundle, because the process that continues it may run on a machine without the source. */
async function stage(shards: Shards, programs: ForPrograms, options: SourceOptions): Promise<BundleContents> {
  const [home] = shards;
  const sha256 = recall("the bundle", z.string());
  const request = sha256 === undefined ? undefined : { sha256, shownAs: options.source };
  const kept = request && (await askLeader(home.shard, "openBundle", request).catch(() => undefined));
  if (kept !== undefined) {
    return kept;
  }
  const machine = await decided("the machine of the source", z.string(), hostname);
  const isElsewhere = machine !== hostname();
  if (isElsewhere && cataloguedName(options.source) === undefined) {
    throw finalError(`the source is on ${machine}: run the command there again. Nothing was changed`);
  }
  const source = checkSource(options.source);
  // Another build of an extension keeps the preloads that the operator has asked for.
  const inherited = ({ name, modules }: BundleContents): string[] =>
    [...home.contents.values()]
      .flatMap((old) => (old.name === name ? old.preload : []))
      .filter((each) => modules.includes(each));
  const brought = await bringToLeader(home.shard, source, programs, {
    prebuilt: options.prebuilt === true || isElsewhere,
    preloadOf: (made) => options.preload ?? inherited(made),
  });
  const bundle = await withLibrariesInUse(shards, brought);
  await remember("the bundle", bundle.sha256);
  betweenSteps();
  return bundle;
}

async function obstaclesOn(shards: Shards, old: Provided, next?: BundleContents): Promise<string[]> {
  const found = shards.map(async ({ shard }) => {
    const { settings } = await askLeader(shard, "record", {});
    return obstaclesTo(old, next, [...(await usesIn(shard)), ...usesBySettings(settings)]);
  });
  return [...new Set((await Promise.all(found)).flat())];
}

const inUse = (what: string, obstacles: readonly string[]): Error =>
  cliErrors.error("refused", [`${what}. Nothing was changed.`, ...obstacles].join("\n  "));

const formerLists = z.record(z.string(), z.array(listedBundleSchema));

/** Gives these shards the lists that they had before this job, and fails the job. */
async function putBack(failure: string, changed: readonly Surveyed[]): Promise<never> {
  await remember("why the bundles go back", failure);
  const former = recall("the former bundles", formerLists);
  for (const { shard, listed } of changed) {
    say(`${shard.file.cluster}: putting the former extensions back`);
    await rollOut(shard, former?.[shard.file.cluster] ?? listed);
  }
  throw finalError(failure);
}

/** An earlier runner may have died in putBack(). This comes before any refusal, which would leave the shards different. */
async function finishPuttingBack(shards: Shards): Promise<void> {
  const failure = recall("why the bundles go back", z.string());
  await (failure !== undefined && putBack(failure, shards));
}

/** If a shard can't use the list, the shards before it get their former lists back. */
async function rollOutAll(shards: Shards, list: readonly ListedBundle[]): Promise<void> {
  await decided("the former bundles", formerLists, () =>
    Object.fromEntries(shards.map(({ shard, listed }) => [shard.file.cluster, [...listed]])),
  );
  for (const [at, { shard }] of shards.entries()) {
    if (shards.length > 1) {
      say(`${shard.file.cluster}:`);
    }
    await rollOut(shard, list).catch(async (error: unknown) => {
      checkJob();
      if (at === 0) {
        throw error;
      }
      await putBack(messageOf(error), shards.slice(0, at));
    });
    betweenSteps();
  }
}

function stepsOf({ name, version, preload, settings }: BundleContents, needsRestart: boolean): string[] {
  const defaults = Object.entries(settings).map(([setting, value]) => `${setting} = ${value}`);
  return [
    `store ${name} ${version} in the cluster`,
    ...(preload.length > 0 ? [`preload ${preload.join(", ")}`] : []),
    ...(defaults.length > 0 ? [`use these defaults: ${defaults.join(", ")}`] : []),
    ...(needsRestart ? ["restart each node, the leader last and after it has handed over"] : []),
  ];
}

/** Tries the bundle on all nodes. Returns the cluster's new list. */
async function tryEverywhere(shards: Shards, bundle: BundleContents, programs: ForPrograms) {
  const [home] = shards;
  const { name, version, sha256 } = bundle;
  const { major } = programs;
  const isSame = home.listed.some((each) => each.sha256 === sha256);
  // A bundle for a later major version was built from the former source, so an update of the present one drops it.
  const isReplaced = (each: ListedBundle): boolean =>
    each.name === name && (each.major === major || (major === home.major && !isSame));
  const others = home.listed.filter((each) => !isReplaced(each));
  const list = isSame ? home.listed : [...others, { name, major, sha256 }];
  const nodes = shards.flatMap(({ shard, nodes }) => nodes.map(({ id }) => nodeLabel(shard, id)));
  say(`trying ${name} ${version} on ${nodes.join(", ")}`);
  const warnings = new Set(bundle.warnings);
  for (const shard of shards) {
    const created = shard === home && !isSame ? sha256 : undefined;
    const tried = await tryOnNodes(home.shard, shard, forMajor(list, major), programs, created).catch(
      (error: unknown) => {
        throw cliErrors.error("refused", `${messageOf(error)}. Nothing was changed`);
      },
    );
    for (const text of tried.find((each) => each.sha256 === sha256)?.warnings ?? []) {
      warnings.add(text);
    }
  }
  for (const text of warnings) {
    warn(`warning: ${text}`);
  }
  betweenSteps();
  return list;
}

async function install(shards: Shards, verb: "add" | "update", options: SourceOptions) {
  const [home] = shards;
  const programs = await programsFor(home, options);
  const findPresent = (name: string | undefined) =>
    forMajor(home.listed, programs.major).find((each) => each.name === name);
  const unknown = (name: string): Error =>
    bad(`the cluster has no ${name} for PostgreSQL ${programs.major}: use "quorate extension add"`);
  // A name is enough to tell, which spares a build.
  const named = cataloguedName(options.source);
  if (named !== undefined && options.preload !== undefined) {
    throw bad(`the catalogue knows what ${named} must preload: leave out --preload`);
  }
  if (verb === "update" && named !== undefined && findPresent(named) === undefined) {
    throw unknown(named);
  }
  const kept = verb === "add" ? home.contents.get(findPresent(named)?.sha256 ?? "") : undefined;
  const bundle = kept ?? (await stage(shards, programs, options));
  const { name, version, sha256 } = bundle;
  try {
    await finishPuttingBack(shards);
    const present = findPresent(name);
    const old = home.contents.get(present?.sha256 ?? "");
    if (verb === "update" && present === undefined) {
      throw unknown(name);
    }
    if (verb === "add" && present !== undefined && present.sha256 !== sha256) {
      throw bad(
        `the cluster has another build of ${name}${old ? ` (${old.version})` : ""}. To replace it, run: quorate extension update ${shellWord(options.source)}`,
      );
    }
    const isInUse = programs.major === home.major;
    const isNew = present?.sha256 !== sha256;
    const obstacles = isInUse && isNew && present ? await obstaclesOn(shards, old ?? bundle, bundle) : [];
    if (obstacles.length > 0) {
      throw inUse(`${name} can't be replaced by version ${version}`, obstacles);
    }
    const list = await tryEverywhere(shards, bundle, programs);
    const isFirst = forMajor(home.listed, home.major).length === 0;
    const loadsCode = bundle.preload.length > 0 || (present !== undefined && bundle.modules.length > 0);
    const needsRestart =
      (isNew && isInUse && (isFirst || loadsCode)) || (isNew && (await hasPendingSettings(home)));
    await confirmOnShards(needsRestart ? shards.map(({ shard }) => shard) : [], options);
    if (options.dryRun === true) {
      await dropOnNodes(shards, sha256);
      const plan = showSteps([
        ...(isNew ? stepsOf(bundle, needsRestart) : [`keep ${name} ${version}`]),
        ...(verb === "update" && isInUse
          ? ["run ALTER EXTENSION … UPDATE in each database that needs it"]
          : []),
      ]);
      return { ...plan, restarts: needsRestart };
    }
    await rollOutAll(shards, list);
    await (present && dropOnNodes(shards, present.sha256));
    addToResult({ name, version, sha256, extensions: bundle.extensions.map((each) => each.name) });
    await (isInUse
      ? finish(shards, verb, bundle)
      : say(`${name} ${version} is ready for PostgreSQL ${programs.major}.`));
    return undefined;
  } catch (error) {
    checkJob();
    await dropOnNodes(shards, sha256);
    throw error;
  }
}

async function finish(shards: Shards, verb: "add" | "update", bundle: BundleContents): Promise<void> {
  const { name, version, extensions } = bundle;
  say(`The cluster has ${name} ${version}.`);
  if (verb === "update") {
    return updateDatabases(
      shards.map(({ shard }) => shard),
      bundle,
    );
  }
  const isSharded = shards[0].shard.file.shards !== undefined;
  const { createAsApp, limitWithShards } = findInCatalogue(name) ?? {};
  if (isSharded && limitWithShards !== undefined) {
    warn(`warning: in a sharded database, ${limitWithShards} (docs/extensions.md).`);
  }
  const main = extensions.find((each) => name.endsWith(each.name)) ?? extensions[0];
  if (createAsApp !== undefined) {
    say(`To use it, create it as the role app: quorate psql -- -c ${shellWord(createAsApp)}`);
  } else if (main !== undefined) {
    const sql = `CREATE EXTENSION ${/^[a-z_][a-z\d_]*$/.test(main.name) ? main.name : `"${main.name}"`}`;
    say(
      isSharded
        ? `To use it in a sharded database, run ${sql} through a gateway, as a superuser (docs/extensions.md).`
        : `To use it in a database, run: quorate psql --superuser -- -c ${shellWord(sql)}`,
    );
  }
}

export async function addExtension(cluster: Deployment, options: SourceOptions) {
  return install(await surveyAll(cluster), "add", options);
}

export async function updateExtension(cluster: Deployment, options: SourceOptions) {
  return install(await surveyAll(cluster), "update", options);
}

const removedSchema = bundleManifestSchema
  .pick({ name: true, extensions: true, modules: true, preload: true })
  .extend({ sha256: z.string() });

export async function removeExtension(
  cluster: Deployment,
  given: string,
  options: Consent & { dryRun?: boolean },
) {
  const shards = await surveyAll(cluster);
  await finishPuttingBack(shards);
  const [home] = shards;
  // After a cancelled removal, only the settings from before it still list the extension.
  const records = await Promise.all(shards.map(({ shard }) => askLeader(shard, "record", {})));
  const all = [
    ...shards.flatMap(({ listed }) => listed),
    ...records.flatMap(({ previousSettings }) => bundlesIn(previousSettings)),
  ];
  const contents = new Map(shards.flatMap((each) => [...each.contents]));
  const provides = ({ sha256 }: ListedBundle): boolean =>
    contents.get(sha256)?.extensions.some((each) => each.name === given) === true;
  const { name } =
    all.find((each) => each.name === given) ??
    all.find((each) => each.name === cataloguedName(given) || provides(each)) ??
    {};
  if (name === undefined && !isResumed()) {
    const names = [...new Set(all.map((each) => each.name))].join(", ") || "none";
    throw bad(
      `the cluster has no extension ${JSON.stringify(given)} that could be removed. It has: ${names}`,
    );
  }
  const { sha256 } = forMajor(all, home.major).find((each) => each.name === name) ?? {};
  const open = async (sha256: string) =>
    contents.get(sha256) ??
    askLeader(home.shard, "openBundle", { sha256, shownAs: given }).catch(() => undefined);
  // The job remembers the bundle, because the nodes no longer describe it once the new list is stored.
  const begun = recall("the removed bundle", removedSchema);
  // If no node has the files of a bundle, removing it breaks nothing more.
  const old = begun ?? (sha256 === undefined ? undefined : await open(sha256));
  const checkUnused = async (hasBegun: boolean): Promise<void> => {
    const obstacles = old === undefined ? [] : await obstaclesOn(shards, old);
    if (obstacles.length > 0) {
      const late = [`${old?.name} has come into use meanwhile, so it stays.`, ...obstacles].join("\n  ");
      throw hasBegun ? await putBack(late, shards) : inUse(`${name} is in use`, obstacles);
    }
  };
  await checkUnused(begun !== undefined);
  const restarts = Boolean(old?.preload.length) || (await hasPendingSettings(home));
  await confirmOnShards(restarts ? shards.map(({ shard }) => shard) : [], options);
  if (options.dryRun === true) {
    const restart = restarts ? ["restart each node, the leader last and after it has handed over"] : [];
    return { ...showSteps([`remove ${name} from the cluster`, ...restart]), restarts };
  }
  if (old !== undefined) {
    await remember("the removed bundle", removedSchema.parse(old));
    // This makes the nodes keep the files for a while, in case they have to come back.
    const request = { sha256: old.sha256, shownAs: old.name };
    await Promise.allSettled(shards.map(({ shard }) => askLeader(shard, "openBundle", request)));
  }
  await rollOutAll(
    shards,
    home.listed.filter((each) => each.name !== name),
  );
  await checkUnused(true);
  await (old && dropOnNodes(shards, old.sha256));
  say(`${name ?? given} has been removed.`);
  return undefined;
}
