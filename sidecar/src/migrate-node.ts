/**
 * Brings a node's files into today's format, so that no store knows another one (docs/internals/formats.md).
 *
 * The first release kept the incarnation in state/incarnation.json, and gave promise.json no name. If it has run a node
 * of a later release, it has made up a second incarnation there, and has dropped the name. A restore also leaves it to
 * the node to name its promises.
 */
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { formats, readStored, removeDurable, stamped, writeCheckedJson } from "@quorate/common";
import { readRulesetFile } from "@quorate/config/node-formats.ts";
import { lifeFile, type NodePaths } from "@quorate/config/node-paths.ts";
import { dataExists } from "./data-directory.ts";
import { type Life, LifeStore, lifeFileSchema, lifeSchema, newLife } from "./life-store.ts";
import type { SidecarNodeOptions } from "./node-options.ts";
import { newName, promiseSchema } from "./promise-store.ts";

type Options = Pick<SidecarNodeOptions, "config" | "paths" | "owner" | "logger">;

const formerFile = ({ state }: NodePaths): string => join(state, "incarnation.json");

/** A sidecar makes state/disk-check one second after its first start. */
const firstCheckWithinMs = 5_000;

/** Returns 0 if the file is missing, or if its file system doesn't record that time. */
const bornAtMs = (file: string): number => statSync(file, { throwIfNoEntry: false })?.birthtimeMs ?? 0;

/** Each term has its timeline. */
function lastTermIn(data: string): number {
  const histories = readdirSync(join(data, "pg_wal")).filter((name) => /^[0-9A-F]{8}\.history$/.test(name));
  return histories.reduce((last, name) => Math.max(last, Number.parseInt(name, 16)), 1);
}

type Seen = {
  readonly promisedTerm: number;
  readonly dataTerm: number;
  readonly lifeBornAtMs: number;
  readonly stateBornAtMs: number;
};

/**
 * Returns false if the promises are older than the data, or if their directory was made after the data's incarnation.
 */
export function isOwnPromises({ promisedTerm, dataTerm, lifeBornAtMs, stateBornAtMs }: Seen): boolean {
  const isStateYounger = lifeBornAtMs > 0 && stateBornAtMs > lifeBornAtMs + firstCheckWithinMs;
  return promisedTerm >= dataTerm && !isStateYounger;
}

/**
 * Returns the name that a promise.json has lost. Returns undefined if it never had one, or if it may be a new file in
 * the place of a lost one, in which case the data must not count.
 */
async function droppedName({ config, paths }: Options, promisedTerm: number): Promise<string | undefined> {
  const life = await readStored(formats.life, lifeFileSchema, join(paths.data, lifeFile));
  const madeUp = await readStored(formats.life, lifeSchema, formerFile(paths));
  // That release admits at once only data that it finds at its start, and then it insists on the old promises.
  if (
    life.kind !== "ok" ||
    life.value.node !== config.node.id ||
    madeUp.kind !== "ok" ||
    !madeUp.value.admitted
  ) {
    return undefined;
  }
  const isOwn = isOwnPromises({
    promisedTerm,
    dataTerm: lastTermIn(paths.data),
    lifeBornAtMs: bornAtMs(join(paths.data, lifeFile)),
    stateBornAtMs: bornAtMs(paths.diskCheck),
  });
  return isOwn ? life.value.promises : undefined;
}

/** Returns the name of the promises. Undefined: the file is missing or damaged, which its store reports. */
async function namePromises(options: Options): Promise<string | undefined> {
  const file = options.paths.promise;
  const read = await readStored(formats.promise, promiseSchema.partial({ name: true }), file);
  if (read.kind !== "ok") {
    return undefined;
  }
  const { term, coordinator } = read.value;
  const name = read.value.name ?? (await droppedName(options, coordinator === null ? 0 : term)) ?? newName();
  if (read.value.name === undefined) {
    await writeCheckedJson(file, stamped(formats.promise, { ...read.value, name }));
  }
  return name;
}

/** The first release has run this data under an incarnation of its own, and the cluster has come to count that one. */
const replaces = (madeUp: Life, own: Life, data: string): boolean =>
  own.admitted && madeUp.admitted && readRulesetFile(data).includes(`"incarnation":"${madeUp.incarnation}"`);

async function moveIncarnation({ config, paths, owner, logger }: Options, promises: string): Promise<void> {
  const { data } = paths;
  const former = await readStored(formats.life, lifeSchema, formerFile(paths));
  // Without data the file stays, because its volume may be mounted later.
  if (former.kind === "absent" || !dataExists(data)) {
    return;
  }
  const onError = (message: string): void => logger.warn(message);
  const lives = new LifeStore({ node: config.node.id, data, promises, owner, onError });
  const own = await lives.read(data);
  if (former.kind === "ok") {
    if (own === "absent" || (typeof own === "object" && replaces(former.value, own, data))) {
      const { incarnation, admitted } = former.value;
      await lives.write(data, { incarnation, admitted });
    }
  } else if (own === "absent") {
    onError(`${formerFile(paths)} can't be used: this node counts as a new one`);
    await lives.write(data, newLife(false));
  }
  await removeDurable(formerFile(paths));
}

/**
 * Call it under the node's lock, after checkNodeFormats() has refused what is newer. Each step replaces one file, and the
 * old file goes last, so after a crash the next call comes to the same result.
 */
export async function migrateNode(options: Options): Promise<void> {
  const promises = await namePromises(options);
  if (promises !== undefined) {
    await moveIncarnation(options, promises);
  }
}
