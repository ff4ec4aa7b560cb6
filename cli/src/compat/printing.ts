/** Operations of both earlier releases, as they were called and as they printed. */
import * as backup from "../../../lib/control/src/backups/backup.ts";
import * as restoring from "../../../lib/control/src/backups/restore.ts";
import { isLocal, type LocalShard, type Shard } from "../../../lib/control/src/deployment/deployment.ts";
import * as certs from "../../../lib/control/src/providers/local/certs.ts";
import { restore as restoreHere } from "../../../lib/control/src/providers/local/restore.ts";
import * as audit from "../../../lib/control/src/status/events.ts";
import * as watch from "../../../lib/control/src/status/watch.ts";
import { showStatus } from "../commands/status.ts";
import { printBackups } from "../format/backups.ts";
import { printEvents } from "../format/decisions.ts";
import { answering, type JsonOption, printing } from "./output.ts";

export { exitNotRunning } from "../commands/status.ts";
export type { JsonOption };
export type EventsOptions = audit.EventsOptions & JsonOption;
export type RestoreRequest = restoring.RestoreRequest & JsonOption;

const printMessage = ({ message }: { message: string }): void => console.log(message);

export const backupList = (cluster: LocalShard, options: JsonOption) =>
  printing(options, () => backup.backupsOf(cluster), printBackups);

export const backupNow = (
  cluster: LocalShard,
  options: JsonOption & { readonly type?: Parameters<typeof backup.makeBackup>[1] },
) => printing(options, () => backup.makeBackup(cluster, options.type), printMessage);

export const backupVerify = (cluster: LocalShard, options: JsonOption) =>
  printing(options, () => backup.verifyBackups(cluster), printMessage);

export const restore = (original: Shard, word: string | undefined, request: RestoreRequest) =>
  printing<object>(request, () =>
    isLocal(original)
      ? restoreHere(original, word, request)
      : restoring.restoreOnMachines(original, word, request),
  );

export const events = (cluster: LocalShard, id: string | undefined, options: EventsOptions) =>
  printing(options, () => audit.events(cluster, id, options), printEvents);

export const watchUntilSignal = (cluster: LocalShard, json: boolean, footer = "") =>
  printing({ json }, () => watch.watchUntilSignal(cluster, footer));

/** A program's options may have other fields. */
export function status(options: Parameters<typeof showStatus>[0]): Promise<number> {
  const known = ["at", "cert", "dir", "shard", "twin", "tenant", "json", "watch"];
  return showStatus(Object.fromEntries(Object.entries(options).filter(([name]) => known.includes(name))));
}

export const certsInit = answering(certs.certsInit);
export const certsRenew = answering(certs.certsRenew);
