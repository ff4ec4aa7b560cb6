/** Runs a machine's node: in place of this process, or by systemd. */

import { existsSync } from "node:fs";
import path from "node:path";
import { poll, run } from "@quorate/common";
import { exec, execAs } from "@quorate/common/drop-root.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { handOverNode } from "@quorate/config/node-owner.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { takePicture } from "../../deployment/observe.ts";
import { systemNodeDir } from "../../deployment/places.ts";
import { findCluster } from "../../deployment/target.ts";
import { bad } from "../../error-codes.ts";
import { reporter, say } from "../../report.ts";
import { hindrancesOf } from "../../status/advice.ts";
import type { NodePicture } from "../../status/cluster-status.ts";
import { isRoot } from "../../upgrades/installation.ts";
import { sidecarMain } from "../local/programs.ts";
import { ownEnvironment } from "./rehearsal.ts";

const startTimeoutMs = 120_000;

/** Never returns. Root's node runs as another user, with all its parts. */
export async function runInForeground(dir: string): Promise<void> {
  const file = path.resolve(dir, machineFiles.config);
  for (const name of [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AZURE_STORAGE_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
  ]) {
    delete process.env[name];
  }
  const keep = path.join(path.dirname(sidecarMain), "keep.sh");
  const command = ["/bin/sh", keep, process.execPath, sidecarMain, "--config", file];
  await reporter().flush?.();
  if (isRoot()) {
    execAs(await handOverNode(file), command);
  }
  process.chdir("/");
  exec(command, ownEnvironment(dir));
}

/** From then on, no part of the node runs as root. */
export async function giveToPostgres(dir: string): Promise<void> {
  await handOverNode(path.resolve(dir, machineFiles.config));
}

/** Before anything is written. */
export async function checkSystemd(dir: string): Promise<void> {
  if (!isRoot() || !existsSync("/run/systemd/system")) {
    throw bad("--systemd needs root, and a machine that runs systemd");
  }
  if (dir !== systemNodeDir) {
    throw bad(`the service runs the node in ${systemNodeDir}: mount your disk there, and leave out --dir`);
  }
  await run("systemctl", ["cat", "quorate.service"]).catch(() => {
    throw bad("--systemd needs quorate.service: install Quorate's package (docs/install.md)");
  });
}

/** Returns when the node leads, streams, copies its data, or answers in a cluster that needs a person. */
export async function startBySystemd(dir: string, id: string): Promise<void> {
  await giveToPostgres(dir);
  await run("systemctl", ["enable", "--now", "quorate.service"]);
  say("starting quorate.service");
  const { cluster: shard } = loadSidecarConfig(path.join(dir, machineFiles.config));
  const working = async () => {
    const picture = await findCluster({ dir, shard }).then(takePicture, () => undefined);
    const isStuck = ({ problem }: NodePicture): boolean =>
      problem === null &&
      picture !== undefined &&
      hindrancesOf(picture).length > 0 &&
      picture.nodes.length > 1;
    return picture?.nodes.find(
      (node) =>
        node.id === id && (node.role === "leader" || node.streaming || node.clone !== null || isStuck(node)),
    );
  };
  const { role, clone, streaming } = await poll(working, {
    what: `${id} to start ("journalctl -u quorate" and "quorate status" say why)`,
    timeoutMs: startTimeoutMs,
    intervalMs: 500,
  });
  say(
    clone !== null
      ? `${id} copies its data. "quorate status" shows the progress.`
      : role === "leader" || streaming
        ? `${id} has started; its role: ${role}.`
        : `${id} has started, and is waiting. "quorate status" shows what it is waiting for.`,
  );
}
