/** A cluster may keep the image of a release that has no `quorate worker`. Its pods get a command. */
import type { RunResult } from "@quorate/common";
import type { Call } from "@quorate/control/operations/index.ts";

export async function inOldPod(
  call: Call<"shard join" | "shard remove">,
  exec: (command: string[]) => Promise<RunResult>,
): Promise<unknown> {
  const names = call.name === "shard join" ? (call.input.names ?? []) : [call.input.name];
  const { code, stdout, stderr } = await exec(["quorate", ...call.name.split(" "), ...names, "--json"]);
  if (code !== 0) {
    throw new Error(stderr.split(/^quorate: /m).at(-1));
  }
  return JSON.parse(stdout);
}
