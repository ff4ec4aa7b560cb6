/** quorate extension list. It needs no leader, because it is also for finding out why a node isn't well. */

import { catalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import { type BundleContents, manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { grpcAddress, notRunning } from "../deployment/observe.ts";
import { listedShards } from "../deployment/shard-set.ts";
import { note } from "../report.ts";
import { formatTable } from "../status/cluster-status.ts";
import { rebuildWarnings, runningVersion } from "./rebuilds.ts";
import { askNodes, type NodeBundles, nodeLabel } from "./rollout.ts";
import { unfinishedChanges } from "./unfinished.ts";

export type ListedExtension = {
  readonly name: string;
  /** Null, like `origin`: no node that answers has the files. */
  readonly version: string | null;
  readonly major: number;
  readonly sha256: string;
  readonly origin: BundleContents["origin"]["kind"] | null;
  /** What CREATE EXTENSION can create. */
  readonly extensions: readonly string[];
  readonly preload: readonly string[];
  readonly settings: Readonly<Record<string, string>>;
  readonly warnings: readonly string[];
  /** By node: why its Postgres doesn't have the bundle, or may not. */
  readonly problems: Readonly<Record<string, string>>;
};

type Answer = {
  readonly label: string;
  readonly answer: NodeBundles["answer"];
  readonly running?: string | undefined;
};

/** Pure. */
export function mergeAnswers(answers: readonly Answer[]): ListedExtension[] {
  const all = answers.flatMap(({ answer }) => (typeof answer === "string" ? [] : answer.bundles));
  const running = answers.flatMap((each) => each.running ?? []);
  return [...Map.groupBy(all, ({ sha256 }) => sha256)].map(([sha256, same]) => {
    const { name = "", major = 0 } = same[0] ?? {};
    const contents = same.find((each) => each.contents !== undefined)?.contents;
    const problems = answers.flatMap(({ label, answer }) => {
      if (typeof answer === "string") {
        return [[label, "it doesn't answer"]];
      }
      const own = answer.bundles.find((each) => each.sha256 === sha256);
      const problem = own === undefined ? `its settings don't list this build of ${name}` : own.problem;
      return problem === undefined ? [] : [[label, problem]];
    });
    const { version = null, preload = [], settings = {} } = contents ?? {};
    const warnings =
      contents === undefined ? [] : [...contents.warnings, ...rebuildWarnings(contents, running)];
    const extensions = contents?.extensions.map((each) => each.name) ?? [];
    const origin = contents?.origin.kind ?? null;
    const described = { extensions, preload, settings, warnings };
    return { name, version, major, sha256, origin, ...described, problems: Object.fromEntries(problems) };
  });
}

function linesOf(extensions: readonly ListedExtension[], nodeCount: number): string[] {
  if (extensions.length === 0) {
    return ["No extension has been added to this cluster."];
  }
  const rows = extensions.map((each) => [
    each.name,
    each.version ?? "?",
    String(each.major),
    each.origin ?? "?",
    each.extensions.join(",") || "-",
    each.preload.join(",") || "-",
    `${nodeCount - Object.keys(each.problems).length} of ${nodeCount}`,
  ]);
  return [
    ...formatTable([["NAME", "VERSION", "POSTGRES", "FROM", "PROVIDES", "PRELOADS", "NODES"], ...rows]),
    ...new Set(extensions.flatMap(({ problems }) => Object.entries(problems).map((each) => each.join(": ")))),
    ...new Set(extensions.flatMap(({ warnings }) => warnings.map((text) => `warning: ${text}`))),
  ];
}

/** Goes by the newest copy of the shard's record. A node that doesn't answer has its own line in the list. */
async function unfinishedIn({ file }: Shard): Promise<string[]> {
  const asked = await Promise.allSettled(file.nodes.map((node) => manage(grpcAddress(node), "record", {})));
  const records = asked.flatMap((each) => (each.status === "fulfilled" ? [each.value] : []));
  const [newest] = records.sort((a, b) => b.version - a.version);
  return newest === undefined ? [] : unfinishedChanges(newest);
}

export async function listExtensions(cluster: Shard) {
  const shards = await listedShards(cluster);
  const changes = Promise.all(shards.map(unfinishedIn));
  const asked = shards.map(async (shard) =>
    Promise.all(
      (await askNodes(shard)).map(async ({ node, answer }) => {
        const hasBundles = typeof answer !== "string" && answer.bundles.length > 0;
        return {
          label: nodeLabel(shard, node.id),
          answer,
          running: hasBundles ? await runningVersion(node) : undefined,
        };
      }),
    ),
  );
  const answers = (await Promise.all(asked)).flat();
  if (answers.every(({ answer }) => answer === "silent")) {
    throw notRunning(cluster);
  }
  const extensions = mergeAnswers(answers);
  const available = catalogue
    .filter(({ name }) => !extensions.some((each) => each.name === name))
    .map(({ name, description }) => ({ name, description }));
  const offer = `"quorate extension add NAME" adds one of: ${available.map(({ name }) => name).join(", ")}`;
  const unfinished = [...new Set((await changes).flat())];
  note(
    [
      ...linesOf(extensions, answers.length),
      ...unfinished,
      ...(available.length > 0 ? ["", offer] : []),
    ].join("\n"),
  );
  return { extensions, available, unfinished };
}
