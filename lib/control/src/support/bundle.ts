/** quorate support-bundle: one archive with everything that answers, and a list of what didn't (docs/diagnose.md). */
import { mkdir, mkdtemp, open, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { codeOf, messageOf, run, runningRelease } from "@quorate/common";
import type { Deployment } from "../deployment/deployment.ts";
import { listedShards } from "../deployment/shard-set.ts";
import type { Target } from "../deployment/target.ts";
import { bad } from "../error-codes.ts";
import { homeOf } from "../insight/snapshot.ts";
import { counted, reportingTo, say, warn } from "../report.ts";
import { filterOf } from "../status/logs.ts";
import { insightParts, type Part, shardParts } from "./parts.ts";
import { ownWords } from "./shareable.ts";

export type BundleOptions = { readonly output?: string; readonly since?: string; readonly until?: string };

type Listing = {
  readonly contents: { readonly name: string; readonly description: string }[];
  readonly missing: { readonly name: string; readonly reason: string }[];
};

export type Bundle = Listing & { readonly file: string; readonly bytes: number };

/** Each part is written as soon as it arrives. One that fails is only listed, because the others are needed most then. */
async function collect(parts: readonly Part[], dir: string, listing: Listing): Promise<void> {
  const outcomes = await Promise.all(
    parts.map(async (part) => {
      const { text, gaps = [] } = await reportingTo({ event: () => undefined }, part.collect).catch(
        (error: unknown) => ({ text: undefined, gaps: [ownWords(messageOf(error), true)] }),
      );
      if (text !== undefined) {
        await mkdir(path.dirname(path.join(dir, part.name)), { recursive: true });
        await writeFile(path.join(dir, part.name), text);
      }
      return { ...part, gaps, isWritten: text !== undefined };
    }),
  );
  for (const { name, description, gaps, isWritten } of outcomes) {
    listing.contents.push(...(isWritten ? [{ name, description }] : []));
    listing.missing.push(...gaps.map((reason) => ({ name, reason })));
  }
}

function readme({ contents, missing }: Listing, heading: string): string {
  return [
    heading,
    "",
    "It has no secrets and no row data. Texts that might hold some are replaced by (withheld) or cut off at …",
    "It does have addresses, the names of databases, roles, tables and applications, and queries without their constants.",
    "",
    missing.length === 0 ? "Nothing is missing." : "Missing or incomplete:",
    ...missing.map(({ name, reason }) => `  ${name}: ${reason}`),
    "",
    "Contents:",
    ...contents.map(({ name, description }) => `  ${name}: ${description}`),
    "",
  ].join("\n");
}

/** Before anything is collected, so that a wrong path is reported at once. */
async function createEmpty(file: string): Promise<void> {
  const handle = await open(file, "wx", 0o600).catch((error: unknown) => {
    const why = codeOf(error) === "EEXIST" ? "it exists already" : messageOf(error);
    throw bad(`can't create ${file} (${why}): name another file with --output`);
  });
  await handle.close();
}

export async function supportBundle(
  cluster: Deployment,
  options: BundleOptions,
  target: Target,
): Promise<Bundle> {
  const now = new Date();
  const dayMs = 86_400_000;
  const given = filterOf(options, now.getTime());
  const untilMs = given.untilMs ?? now.getTime();
  const period = { sinceMs: given.sinceMs ?? untilMs - dayMs, untilMs: given.untilMs };
  const name = `quorate-support-${cluster.file.cluster}-${now.toISOString().replace(/[-:]|\.\d+/g, "")}`;
  const file = path.resolve(options.output ?? `${name}.tar.gz`);
  await createEmpty(file);
  const work = await mkdtemp(path.join(tmpdir(), "quorate-"));
  const dir = path.join(work, name);
  const listing: Listing = { contents: [], missing: [] };
  try {
    await mkdir(dir);
    for (const shard of target.shard === undefined ? await listedShards(cluster) : [cluster]) {
      say(`Asking the nodes of ${shard.file.cluster}.`);
      await collect(shardParts(shard, period), dir, listing);
    }
    say("Asking for the history, sessions, queries and tables.");
    // One after the other, because the cluster may be in trouble already.
    const home = await homeOf(cluster);
    for (const part of insightParts(home, period)) {
      await collect([part], dir, listing);
    }
    const times = [period.sinceMs, untilMs].map((ms) => new Date(ms).toISOString()).join(" to ");
    const heading = `Support bundle of ${cluster.file.cluster}, made by Quorate ${runningRelease}. It covers ${times}.`;
    await writeFile(path.join(dir, "README.txt"), readme(listing, heading));
    await run("tar", ["-czf", file, "-C", work, name], { timeoutMs: 300_000 });
  } catch (error) {
    await rm(file, { force: true });
    throw error;
  } finally {
    await rm(work, { recursive: true, force: true });
  }
  for (const each of listing.missing) {
    warn(`missing from ${each.name}: ${each.reason}`);
  }
  const { size: bytes } = await stat(file);
  say(
    `Wrote ${file}: ${counted(listing.contents.length + 1, "file")}, ${Math.ceil(bytes / 1_000)} kB. Its README.txt lists them.`,
  );
  return { file, bytes, ...listing };
}
