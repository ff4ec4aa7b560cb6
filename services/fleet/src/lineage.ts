/** Pure: whether a fleet.json follows from what a host has. Its version can't say that: an old copy's rises, too. */
import { createHash } from "node:crypto";
import type { HostConfig } from "@quorate/config/host-config.ts";
import { z } from "zod";

type Layout = Pick<HostConfig, "version" | "hosts" | "keeper" | "keeperRepository">;

export type Edition = { readonly version: number; readonly digest: string };

/** By version: the digest that the file had then. */
export const earlierSchema = z.record(z.string(), z.string()).default({});

type Lineage = Layout & { readonly earlier: z.infer<typeof earlierSchema> };

/** Files keep these digests, so what goes into them must never change. */
export function editionOf({ version, hosts, keeper, keeperRepository }: Layout): Edition {
  const text = JSON.stringify([
    hosts.map(({ id, zone, address, port, slots }) => [id, zone, address, port, slots]),
    keeper.map(({ host, slot }) => [host, slot]),
    keeperRepository,
  ]);
  return { version, digest: createHash("sha256").update(text).digest("hex").slice(0, 16) };
}

export const nextVersion = (file: Lineage): Pick<Lineage, "version" | "earlier"> => ({
  version: file.version + 1,
  earlier: { ...file.earlier, [file.version]: editionOf(file).digest },
});

/**
 * A host may have a version from before the file kept digests.
 * `isEmpty`: it has no nodes. An old copy may have made it, and that must not lock out the true file.
 */
export function followsFrom(file: Lineage, { version, digest }: Edition, isEmpty = false): boolean {
  if (isEmpty && version < file.version) {
    return true;
  }
  return version <= file.version && (nextVersion(file).earlier[version] ?? digest) === digest;
}

export const outOfDateAdvice = `your fleet.json is out of date: use the newest one. If that is lost, copy version, hosts, keeper and keeperRepository from this host's host.json into yours, and remove "earlier"`;
