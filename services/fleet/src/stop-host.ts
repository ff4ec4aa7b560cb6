/** Stops a host of a local fleet, also if its agent has died and left the rest running. */
import { existsSync, readdirSync } from "node:fs";
import path from "node:path";
import { livePid } from "@quorate/common";
import { hostPaths } from "@quorate/config/host-config.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { type Running, running, stopProcess } from "@quorate/control/providers/local/processes.ts";

const stopTimeoutMs = 150_000;
const shortStopTimeoutMs = 30_000;

function postmasters(dir: string): Running[] {
  const { node } = hostPaths(dir);
  return (existsSync(node("")) ? readdirSync(node("")) : []).flatMap((cluster) => {
    const pid = livePid(path.join(nodePaths(node(cluster)).data, "postmaster.pid"));
    return pid === undefined ? [] : [{ name: `Postgres of ${cluster}`, pid }];
  });
}

/** With SIGUSR2 leaders don't hand over, because the whole fleet stops. */
export async function stopHost(dir: string): Promise<void> {
  const { pidFile, gateway } = hostPaths(dir);
  for (const [find, signals, timeoutMs] of [
    [() => running("the agent", pidFile("agent")), ["SIGUSR2"], stopTimeoutMs],
    [
      () => running("the gateway", path.join(gateway, "gateway.pid")),
      ["SIGTERM", "SIGKILL"],
      shortStopTimeoutMs,
    ],
    [() => running("the orchestrators", pidFile("orchestrators")), ["SIGTERM"], shortStopTimeoutMs],
    [() => running("the sidecars", pidFile("sidecars")), ["SIGUSR2"], stopTimeoutMs],
    [() => postmasters(dir), ["SIGINT", "SIGQUIT"], shortStopTimeoutMs],
  ] as const) {
    await Promise.all(find().map((each) => stopProcess(each, signals, timeoutMs)));
  }
}
