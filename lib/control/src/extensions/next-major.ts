/** Before a major upgrade: each bundle of the cluster needs a counterpart that was built for the new PostgreSQL. */
import { messageOf } from "@quorate/common";
import { compareVersions } from "@quorate/config/bundle.ts";
import { forMajor, type ListedBundle } from "@quorate/config/bundles/list.ts";
import type { Finding } from "@quorate/config/import-spec.ts";
import type { BundleContents } from "@quorate/proto/management.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { listOf, rollOut, survey, tryOnNodes } from "./rollout.ts";
import { bringToLeader, type ForPrograms } from "./sources.ts";

export type NextBundles = {
  /** The list for the new major version. The nodes have these files, but the cluster's settings are unchanged. */
  readonly bundles: readonly ListedBundle[];
  readonly contents: readonly BundleContents[];
  readonly findings: readonly Finding[];
};

type Build = Pick<BundleContents, "name" | "version" | "major" | "warnings">;

/**
 * `replaced` are the bundles whose successors the operator hasn't chosen. An older successor would run the newer
 * version's definitions, and may have faults that the cluster no longer has. Pure.
 */
export function judgeSuccessors(replaced: readonly Build[], successors: readonly Build[]): Finding[] {
  return successors.flatMap(({ name, version, major, warnings }): Finding[] => {
    const old = replaced.find((each) => each.name === name);
    if (old === undefined || compareVersions(version, old.version) >= 0) {
      return warnings.map((text) => ({ level: "warns", topic: "extensions", text, mend: [] }));
    }
    const text = `The cluster has ${name} ${old.version}, but only the older version ${version} could be had for PostgreSQL ${major}.`;
    const mend = [`Add a build of ${old.version} or later: quorate extension add --major ${major} SOURCE`];
    return [{ level: "blocks", topic: "extensions", text, mend }];
  });
}

/** One from the catalogue is taken from the new installation, or else built. For any other, the operator has the source. */
export async function bundlesForMajor(shard: Deployment, programs: ForPrograms): Promise<NextBundles> {
  const { major } = programs;
  const surveyed = await survey(shard);
  const bundles = forMajor(surveyed.listed, major);
  const findings: Finding[] = [];
  const replaced: Build[] = [];
  const block = (text: string, ...mend: string[]): number =>
    findings.push({ level: "blocks", topic: "extensions", text, mend });
  for (const { name, sha256 } of forMajor(surveyed.listed, surveyed.major)) {
    if (bundles.some((each) => each.name === name)) {
      continue;
    }
    const mend = [
      `Add a build for PostgreSQL ${major}: quorate extension add --major ${major} SOURCE`,
      `Or do without it: quorate extension remove ${name}`,
    ];
    const old = surveyed.contents.get(sha256);
    if (old?.origin.kind !== "catalogue") {
      block(
        `The extension ${name} wasn't added from the catalogue, and has no build for PostgreSQL ${major}.`,
        ...mend,
      );
      continue;
    }
    replaced.push(old);
    await bringToLeader(shard, name, programs).then(
      (made) => bundles.push({ name, major, sha256: made.sha256 }),
      (error: unknown) =>
        block(`${name} can't be built for PostgreSQL ${major}: ${messageOf(error)}`, ...mend),
    );
  }
  const contents = await tryOnNodes(shard, surveyed, bundles, programs).catch((error: unknown) => {
    block(
      `With PostgreSQL ${major}, ${messageOf(error)}.`,
      `Fix that, or run: quorate extension update --major ${major} SOURCE`,
    );
    return [];
  });
  return { bundles, contents, findings: [...findings, ...judgeSuccessors(replaced, contents)] };
}

/** For an upgrade in place, which keeps the cluster's settings and the rows. No node restarts for this. */
export async function addToList(shard: Deployment, bundles: readonly ListedBundle[]): Promise<void> {
  const listed = bundles.length === 0 ? [] : await listOf(shard);
  const added = bundles.filter(({ sha256 }) => !listed.some((each) => each.sha256 === sha256));
  await (added.length > 0 && rollOut(shard, [...listed, ...added]));
}

/** After an upgrade in place. Older backups keep the former bundles. */
export async function keepOnlyMajor(shard: Deployment, major: number): Promise<void> {
  const listed = await listOf(shard);
  const kept = listed.filter((each) => each.major >= major);
  await (kept.length < listed.length && rollOut(shard, kept));
}
