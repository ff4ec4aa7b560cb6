/** Kills a process when the materializer logs that it begins a step. */
import { statSync } from "node:fs";
import { readLog, sleep } from "@quorate/common";
import { paths } from "@quorate/control/providers/local/files.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";

export const steps = [
  "prepare",
  "settle",
  "open",
  "copy",
  "index",
  "compare",
  "follow",
  "ready",
  "fence",
  "drain",
  "decide",
  "cleanUp",
];

export type Begun = { readonly node: string; readonly pid: number };

/** Resolves to nothing if the signal comes first. */
export async function untilStep(
  home: TestCluster,
  step: string,
  signal: AbortSignal,
): Promise<Begun | undefined> {
  const files = home.ids.map((id) => paths.sidecarLog(home.dir, id));
  const logs = files.map((file) => ({ file, offset: statSync(file).size }));
  for (; !signal.aborted; await sleep(5)) {
    for (const log of logs.filter(({ file, offset }) => statSync(file).size !== offset)) {
      const { lines, offset } = await readLog(log.file, log.offset);
      const line = lines.find((each) => each.includes(`"step: ${step}"`));
      if (line !== undefined) {
        return JSON.parse(line);
      }
      log.offset = offset;
    }
  }
  return undefined;
}
