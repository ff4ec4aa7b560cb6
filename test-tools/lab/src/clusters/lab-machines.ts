/** Makes the nodes of a LabCluster as users do: `quorate node init` and `node join`, each on its own machine. */
import { copyFileSync, mkdirSync } from "node:fs";
import path from "node:path";
import { poll, run } from "@quorate/common";
import { machineFiles, secretFiles } from "@quorate/config/machine-files.ts";
import type { LocalShard } from "@quorate/control/deployment/deployment.ts";
import { askLeader } from "@quorate/control/deployment/observe.ts";
import { openCluster, paths, writeClusterFile } from "@quorate/control/providers/local/files.ts";
import { quorateBin } from "./cluster.ts";
import type { NetLab } from "./netlab.ts";

export type MachinesOptions = {
  readonly settings: Readonly<Record<string, string>>;
  readonly backup: boolean;
  /** Called when a node has its files. The next one joins when the first one leads. */
  readonly start: (id: string) => Promise<void>;
};

const timeoutMs = 600_000;

/** cluster.json lets the lab and the command line reach the nodes. */
function writeAccess({ dir, file }: LocalShard, first: string): void {
  const tls = { ca: "ca.pem", cert: "tls/operator.pem", key: "tls/operator.pem" };
  for (const [from, to] of [
    [machineFiles.tls.ca, tls.ca],
    [machineFiles.operator, tls.cert],
    [secretFiles.app, file.app.passwordFile],
  ] as const) {
    mkdirSync(path.dirname(path.join(dir, to)), { recursive: true });
    copyFileSync(path.join(paths.node(dir, first), from), path.join(dir, to));
  }
  writeClusterFile(dir, { ...file, tls });
}

export async function initAndJoin(cluster: LocalShard, net: NetLab, options: MachinesOptions): Promise<void> {
  const { dir, file } = cluster;
  const init = [
    ...["init", "--cluster", file.cluster],
    ...Object.entries(options.settings).flatMap(([name, value]) => ["--set", `${name}=${value}`]),
    ...(options.backup ? ["--backup", paths.repository(dir)] : ["--no-backup"]),
  ];
  // The commands save a context.
  const env = { ...process.env, XDG_CONFIG_HOME: path.join(dir, "config") };
  const invite = (): Promise<string> =>
    poll(() => askLeader(openCluster(dir), "invite", { wish: {} }).catch(() => undefined), {
      what: "a token from the first node",
      timeoutMs,
    });
  const [first] = file.nodes;
  for (const [at, { id, zone, region, observer, host, ports }] of file.nodes.entries()) {
    const verb = at === 0 ? init : ["join", `${first?.host}:${ports.pooler}`, "--token", await invite()];
    const place = ["--id", id, "--zone", zone, "--address", host, "--port", String(ports.pooler)];
    place.push("--region", region, ...(observer === true ? ["--observer"] : []));
    const [enter = "", ...inside] = net.on(id);
    const command = [quorateBin, "node", ...verb, ...place, "--dir", paths.node(dir, id), "--no-start"];
    await run(enter, [...inside, process.execPath, ...command], { env, timeoutMs });
    if (at === 0) {
      writeAccess(cluster, id);
    }
    await options.start(id);
  }
}
