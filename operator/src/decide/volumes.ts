/** How large a shard's volumes should be. */
import { growBelowShare } from "@quorate/common";
import type { Shard } from "../roster.ts";
import { type Facts, factsOf, type NodeFacts } from "./facts.ts";

const mebibyte = 2 ** 20;
const gibibyte = 2 ** 30;

/** A quantity of Kubernetes. */
export function bytesOf(quantity: string): number {
  const [, number = quantity, prefix = "", binary] = /^([\d.]+)([kKMGTP])(i)?$/.exec(quantity) ?? [];
  return Number(number) * (binary ? 1024 : 1000) ** ["", ..."KMGTP"].indexOf(prefix.toUpperCase());
}

export const quantityOf = (bytes: number): string =>
  bytes % gibibyte === 0 ? `${bytes / gibibyte}Gi` : `${Math.ceil(bytes / mebibyte)}Mi`;

export const isFilling = ({ disk }: NodeFacts): boolean =>
  disk !== undefined && disk.freeBytes < growBelowShare * disk.totalBytes;

/** From the file system's size, not the claim's. So a slow resize isn't answered by another one. */
function grown({ disk }: NodeFacts): number {
  const bytes = 1.5 * (disk?.totalBytes ?? 0);
  const unit = bytes > 2 * gibibyte ? gibibyte : 64 * mebibyte;
  return Math.ceil(bytes / unit) * unit;
}

/** The same for all nodes, because they hold the same data. */
export function volumeBytes(facts: Facts, shard: Shard): number {
  const { size, maxSize = size } = facts.roster.spec.storage;
  const nodes = shard.nodes.filter(({ stage }) => stage !== "gone").map(({ id }) => factsOf(facts, id));
  return Math.max(
    bytesOf(size),
    ...nodes.map(({ claim }) => claim?.bytes ?? 0),
    ...nodes.filter(isFilling).map((node) => Math.min(grown(node), bytesOf(maxSize))),
  );
}
