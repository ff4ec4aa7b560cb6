/**
 * What the first release leaves behind when it runs a node of a later one (docs/upgrade.md). It doesn't know quorate.life,
 * so it makes up a life in state/incarnation.json. It keeps every promise, but drops the name of promise.json.
 */
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { formats, readStored } from "@quorate/common";
import { lifeFile, type NodePaths } from "@quorate/config/node-paths.ts";
import type { Promised } from "@quorate/consensus";
import { lifeFileSchema, lifeSchema } from "./life-store.ts";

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
export async function droppedPromisesName(
  paths: NodePaths,
  node: string,
  promise: Promised | null,
): Promise<string | undefined> {
  const life = await readStored(formats.life, lifeFileSchema, join(paths.data, lifeFile));
  const madeUp = await readStored(formats.life, lifeSchema, paths.incarnation);
  // That release admits at once only data that it finds at its start, and then it insists on the old promises.
  if (life.kind !== "ok" || life.value.node !== node || madeUp.kind !== "ok" || !madeUp.value.admitted) {
    return undefined;
  }
  const isOwn = isOwnPromises({
    promisedTerm: promise?.term ?? 0,
    dataTerm: lastTermIn(paths.data),
    lifeBornAtMs: bornAtMs(join(paths.data, lifeFile)),
    stateBornAtMs: bornAtMs(paths.diskCheck),
  });
  return isOwn ? life.value.promises : undefined;
}
