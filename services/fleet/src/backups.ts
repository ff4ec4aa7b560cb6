/**
 * quorate fleet backup: adds backups to a fleet, or moves them. Every host tries the new place first. Then fleet.json
 * names it, for new databases, and each cluster that exists gets it in its record. `tend` finishes that.
 */
import path from "node:path";
import { isDeepStrictEqual } from "node:util";
import { messageOf, runningRelease } from "@quorate/common";
import { absoluteBackupConfig, repositoryChoices } from "@quorate/config/backup-config.ts";
import { repositoryName, sectionOf } from "@quorate/config/cluster-backup.ts";
import { isLoopback } from "@quorate/config/config-file.ts";
import { registerClusterName } from "@quorate/config/host-config.ts";
import { secretFiles } from "@quorate/config/machine-files.ts";
import type { BackupChange } from "@quorate/control/backups/backup-change.ts";
import { checkBackups, setBackups } from "@quorate/control/backups/set-backups.ts";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { makeRepositoryAt } from "@quorate/control/providers/local/files.ts";
import { done, say } from "@quorate/control/report.ts";
import { manage } from "@quorate/proto/management.ts";
import { atPresentPlace, changed } from "./backup-places.ts";
import { clusterSection } from "./backup-section.ts";
import { Batch, titleOf } from "./batch.ts";
import { wake, whileAwake } from "./clusters.ts";
import {
  alone,
  changeFleet,
  clusterIn,
  type Fleet,
  type FleetOption,
  registerClusterOf,
  type Seated,
  secretsOf,
} from "./fleet-file.ts";
import { configureHosts } from "./hosts.ts";
import { callHosts, order } from "./orders.ts";
import { withRegister } from "./register.ts";

const clustersAtOnce = 4;
const askTimeoutMs = 5_000;

/** The bucket's keys stay in the host's directory, so that "fleet up --backup" replaces them for all nodes at once. */
export function changeFor(fleet: Fleet, cluster: string): BackupChange {
  const repository = cluster === registerClusterName ? fleet.keeperRepository : cluster;
  const section = clusterSection(fleet.backup ?? {}, repository, { pgbackrest: "/", cipherKeyFile: "/" });
  // From nodes/CLUSTER/backup-settings.
  const inHost = (name: string): string => (path.isAbsolute(name) ? name : path.join("../../..", name));
  const { pgbackrest: _, ...settings } = absoluteBackupConfig(section, inHost);
  return {
    settings: { ...settings, second: settings.second ?? null, cipherKeyFile: secretFiles.cipherKey },
    secrets: { cipherKey: secretsOf(fleet, cluster).cipherKey },
  };
}

/** A cluster that is done isn't woken. */
async function moveCluster(fleet: Fleet, seated: Seated): Promise<void> {
  const revision = `fleet-${fleet.formerBackups?.length ?? 0}`;
  const cluster = clusterIn(fleet, seated);
  const used = await Promise.all(
    cluster.file.nodes.map((node) =>
      manage(grpcAddress(node), "usedBackups", {}, askTimeoutMs).catch(() => undefined),
    ),
  );
  if (used.every((each) => each?.revision === revision && !each.needsRestart)) {
    return;
  }
  await wake(cluster);
  await whileAwake(cluster, () => setBackups(cluster, changeFor(fleet, seated.cluster), { revision }));
}

/** After `configureHosts`, so that a cluster that is made meanwhile has the new place. */
export async function finishBackupMove(fleet: Fleet, batch: Batch): Promise<void> {
  if (fleet.movesBackups !== true) {
    return;
  }
  let isComplete = true;
  const attempt = (about: string, work: () => Promise<void>): Promise<void> =>
    work().catch((error: unknown) => {
      isComplete = false;
      batch.note(`the backups of ${about}: ${messageOf(error)}`);
    });
  await attempt("the fleet's own cluster", () => moveCluster(fleet, registerClusterOf(fleet)));
  await attempt("the databases", async () => {
    const waiting = await withRegister(fleet, (register) => register.all());
    const work = async (): Promise<void> => {
      for (let entry = waiting.shift(); entry !== undefined; entry = waiting.shift()) {
        const { cluster } = entry;
        await attempt(titleOf(entry), () =>
          withRegister(fleet, async (register) => {
            const held = await register.hold(cluster);
            return held?.stage === "ready" ? moveCluster(fleet, held) : undefined;
          }),
        );
      }
    };
    await Promise.all(Array.from({ length: clustersAtOnce }, work));
  });
  if (isComplete) {
    await changeFleet(fleet, ({ version, earlier }) => ({ movesBackups: undefined, version, earlier }));
  }
}

async function tryOnHosts(next: Fleet): Promise<void> {
  const ids = next.hosts.map(({ id }) => id).filter((id) => !next.draining.includes(id));
  const { greetings, hindrances } = await callHosts(next, ids);
  const old = [...greetings].find(([, { running }]) => running !== runningRelease)?.[0];
  if (hindrances.length > 0 || old !== undefined) {
    const why = hindrances[0]?.text ?? `${old} runs another release: run "quorate fleet upgrade"`;
    throw cliErrors.error("refused", `${why}. The backups stay as they are`);
  }
  const { files, backup } = next;
  const { cipherKey } = secretsOf(next, registerClusterName);
  for (const id of ids) {
    await order(next, id, "bucket", { files, cipherKey, isFounded: true, backup }).catch((error: unknown) => {
      throw bad(`${messageOf(error).split(/:?; /)[0]}. The backups stay as they are`);
    });
  }
}

async function beginMove(fleet: Fleet, place: string, isSecond: boolean): Promise<Fleet> {
  const moves = fleet.formerBackups?.length ?? 0;
  const same = atPresentPlace(fleet, place, isSecond);
  if (same !== undefined) {
    if (!isDeepStrictEqual({ ...fleet.files, ...same.files }, fleet.files)) {
      throw bad('the fleet has these backups already. To change their keys, use "quorate fleet up --backup"');
    }
    return fleet;
  }
  // A fleet without backups has an empty former section, so that each change has its number.
  const { backup, files } = changed(fleet, place, isSecond, moves + 1);
  const change = {
    backup,
    files: { ...fleet.files, ...files },
    formerBackups: [fleet.backup ?? {}, ...(fleet.formerBackups ?? [])],
    movesBackups: true as const,
  };
  const next = { ...fleet, ...change };
  if (fleet.hosts.every(({ address }) => isLoopback(address))) {
    makeRepositoryAt(backup ?? {});
  }
  await configureHosts(fleet); // refuses an old copy of fleet.json
  await tryOnHosts(next);
  await checkBackups(clusterIn(next, registerClusterOf(next)), changeFor(next, registerClusterName));
  const stored = await changeFleet(fleet, () => change);
  say("fleet.json has the new place of the backups: renew your safe copy.");
  return stored;
}

export function setFleetBackups(place: string, options: FleetOption & { readonly second?: boolean }) {
  return alone(options, async (before) => {
    const fleet = await beginMove(before, place, options.second === true);
    const batch = new Batch();
    batch.noteHosts(fleet, await configureHosts(fleet));
    batch.finish();
    await finishBackupMove(fleet, batch);
    batch.finish();
    const places = repositoryChoices
      .map((choice) => sectionOf(fleet.backup ?? {}, choice))
      .filter((section) => section !== undefined)
      .map(repositoryName);
    say(`All databases have their backups in ${places.join(" and ")}.`);
    if (fleet.formerBackups?.some((each) => "repository" in each && repositoryName(each) !== places[0])) {
      say(
        "Nothing expires in a former place. Restores to earlier moments, and of dropped databases, still read it.",
      );
    }
    return done();
  });
}
