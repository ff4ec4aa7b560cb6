/** The schedule runs in batches, each on new servers, so that a batch takes minutes and a crash ends only one file. */
import { messageOf } from "@quorate/common";
import type { Databases } from "../lib/compare.ts";
import { withServers } from "../reads/servers.ts";
import { runScript, scriptOf } from "../suites/regress.ts";
import { Placer } from "./placer.ts";
import { Recorder, type Recording } from "./recorder.ts";

/** Each of these begins a batch. */
const firstFiles =
  `copy constraints sanity_check brin brin_bloom rules select_views json truncate partition_join
  indexing fast_default`.split(/\s+/);

/** What a file needs of earlier ones, besides test_setup. */
const needs: Readonly<Record<string, readonly string[]>> = {
  aggregates: ["create_aggregate"],
  join: ["create_misc"],
  misc: ["create_misc"],
  select_parallel: ["create_misc"],
  select_views: ["create_view"],
  with: ["create_misc"],
};

/** In place of the file create_index, which is slow. Without any index, some joins take minutes. */
const indexes = ["tenk1", "tenk2", "onek"]
  .flatMap((table) =>
    ["unique1", "unique2", "hundred", "thousand, tenthous"].map(
      (columns) => `CREATE INDEX ON ${table} (${columns});`,
    ),
  )
  .join("\n");

export function batchesOf(schedule: readonly string[]): string[][] {
  const starts = schedule.flatMap((file, at) => (at === 0 || firstFiles.includes(file) ? [at] : []));
  return starts.map((start, at) => schedule.slice(start, starts[at + 1]));
}

export type Stage = { readonly databases: Databases; readonly placer: Placer; readonly regress: string };

export async function record(stage: Stage, file: string, script = scriptOf(stage, file)): Promise<Recording> {
  const recorder = new Recorder(stage.databases, stage.placer, file, script);
  const { recording } = recorder;
  await runScript(recorder, script, stage).catch((error: unknown) => {
    recording.broken = messageOf(error);
  });
  await recorder.close();
  recording.places.push(...stage.placer.places.values());
  stage.placer.places.clear();
  return recording;
}

/** Makes what these files need of the others. */
export async function prepare(stage: Stage, files: readonly string[]): Promise<void> {
  const needed = new Set(["test_setup", ...files.flatMap((file) => needs[file] ?? [])]);
  for (const file of [...needed].filter((each) => !files.includes(each))) {
    await record(stage, file);
  }
  if (!files.includes("test_setup") && !files.includes("create_index")) {
    await record(stage, "indexes", indexes);
  }
}

/** `regress`: PostgreSQL's `src/test/regress`, built. `done`: gets each file's recording. */
export async function runBatch(
  regress: string,
  files: readonly string[],
  done: (recording: Recording) => void,
): Promise<void> {
  const left = [...files];
  const runSome = async (databases: Databases): Promise<void> => {
    const stage = { databases, placer: new Placer(), regress };
    await prepare(stage, left);
    for (let file = left.shift(); file !== undefined; file = left.shift()) {
      const recording = await record(stage, file);
      done(recording);
      if (recording.broken !== undefined) {
        return;
      }
    }
  };
  while (left.length > 0) {
    await withServers(2, runSome, "superuser", "regression");
  }
}
