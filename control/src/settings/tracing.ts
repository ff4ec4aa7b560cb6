/** quorate tracing on, off and show. The settings are kept where those of REST are. */
import { statSync } from "node:fs";
import { formats, livePid, readToEdit, sendSignal } from "@quorate/common";
import { tracingSchema } from "@quorate/config/gateway-config.ts";
import { askLeader } from "../deployment/observe.ts";
import { findWhole, type Target } from "../deployment/target.ts";
import { type OpenCluster, paths } from "../providers/local/files.ts";
import { bad } from "../providers/machines/places.ts";
import { answer, say } from "../report.ts";
import { replace, type Settings } from "./gateway-settings.ts";

export async function switchOn(
  endpoint: string,
  options: Target & { ratio?: number; perSecond?: number },
): Promise<void> {
  const { data, error } = tracingSchema.safeParse({
    endpoint,
    ratio: options.ratio,
    perSecond: options.perSecond,
  });
  if (error !== undefined) {
    throw bad(error.issues.map(({ path, message }) => `${path.join(".")}: ${message}`).join("; "));
  }
  await run(options, data);
}

/** `wanted`: null is off. Without it nothing changes. */
export async function run(target: Target, wanted?: Settings | null): Promise<void> {
  const settings = await exchange(await findWhole(target), wanted);
  const lines = Object.entries(settings ?? {}).map(([name, value]) => `${name} = ${value}`);
  say([`Traces are ${settings === null ? "off" : "on"}.`, ...lines].join("\n"));
  answer({ settings });
}

async function exchange(cluster: OpenCluster, settings?: Settings | null): Promise<Settings | null> {
  const own = cluster.remote === true ? [] : cluster.file.gateways;
  const onNodes = cluster.file.nodes.some(({ ports }) => ports.pooler !== undefined);
  if (!onNodes && own.length === 0) {
    throw bad('this cluster runs no gateway itself: set "tracing" in the file of yours');
  }
  const recorded = onNodes ? (await askLeader(cluster, "tracing", { settings })).settings : null;
  return own.map(({ id }) => inFile(cluster.dir, id, settings))[0] ?? recorded;
}

function inFile(dir: string, id: string, settings?: Settings | null): Settings | null {
  const file = paths.gatewayConfig(dir, id);
  const config = readToEdit<{ tracing?: Settings }>(formats.gatewayConfig, file);
  if (settings === undefined) {
    return config.tracing ?? null;
  }
  replace(
    file,
    `${JSON.stringify({ ...config, tracing: settings ?? undefined }, undefined, 2)}\n`,
    statSync(file),
  );
  const pid = livePid(paths.gatewayPid(dir, id), file);
  if (pid !== undefined) {
    sendSignal(pid, "SIGHUP");
  }
  return settings;
}
