/** quorate tracing on, off and show. The settings are kept where those of REST are. */

import { statSync } from "node:fs";
import { formats, livePid, readToEdit, sendSignal } from "@quorate/common";
import { tracingSchema } from "@quorate/config/gateway-config.ts";
import { type Deployment, processesOf } from "../deployment/deployment.ts";
import { askLeader } from "../deployment/observe.ts";
import { bad } from "../error-codes.ts";
import { say } from "../report.ts";
import { replace, type Settings } from "./gateway-settings.ts";

export async function switchOn(
  cluster: Deployment,
  wanted: { endpoint: string; ratio?: number; perSecond?: number },
) {
  const { data, error } = tracingSchema.safeParse(wanted);
  if (error !== undefined) {
    throw bad(error.issues.map(({ path, message }) => `${path.join(".")}: ${message}`).join("; "));
  }
  return change(cluster, data);
}

/** `wanted`: null is off. Without it nothing changes. */
export async function change(cluster: Deployment, wanted?: Settings | null) {
  const settings = await exchange(cluster, wanted);
  const lines = Object.entries(settings ?? {}).map(([name, value]) => `${name} = ${value}`);
  say([`Traces are ${settings === null ? "off" : "on"}.`, ...lines].join("\n"));
  return { settings };
}

export async function exchange(cluster: Deployment, settings?: Settings | null): Promise<Settings | null> {
  const own = processesOf(cluster).gateways();
  const onNodes = cluster.file.nodes.some(({ ports }) => ports.pooler !== undefined);
  if (!onNodes && own.length === 0) {
    throw bad('this cluster runs no gateway itself: set "tracing" in your gateway\'s configuration file');
  }
  const recorded = onNodes ? (await askLeader(cluster, "tracing", { settings })).settings : null;
  return own.map(({ config, pid }) => inFile(config, pid, settings))[0] ?? recorded;
}

function inFile(file: string, pidFile: string, settings?: Settings | null): Settings | null {
  const config = readToEdit<{ tracing?: Settings }>(formats.gatewayConfig, file);
  if (settings === undefined) {
    return config.tracing ?? null;
  }
  replace(
    file,
    `${JSON.stringify({ ...config, tracing: settings ?? undefined }, undefined, 2)}\n`,
    statSync(file),
  );
  const pid = livePid(pidFile, file);
  if (pid !== undefined) {
    sendSignal(pid, "SIGHUP");
  }
  return settings;
}
