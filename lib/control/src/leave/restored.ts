/**
 * quorate leave --restored. To PostgreSQL, the first file that it can't get is the end of the archive, and its promotion
 * can't be undone. But it never promotes before it has reached a recovery target. So the archive's last record becomes
 * the target, unless the user has named one.
 */
import { targetNames } from "@quorate/backup/archive-replay.ts";
import { restoreHeading } from "@quorate/backup/auto-conf.ts";
import { findArchiveEnd, findLastRecord, type PlainArchive } from "@quorate/backup/plain-archive.ts";
import { historyFileName, lsnOf, lsnText } from "@quorate/backup/wal-archive.ts";
import { messageOf } from "@quorate/common";
import { bad } from "../error-codes.ts";
import { done, say, warn } from "../report.ts";
import { refused, StockDirectory, type StockRequest } from "./stock-directory.ts";
import { type Conversion, checkNoneRuns, cohortIn, convert, replayedFile } from "./stopped-copy.ts";

type Replay = Pick<Conversion, "recovery" | "advice">;
/** `timeline` is the one that the recovery has aimed for. */
type Promotion = { readonly timeline: number; readonly lsn: bigint; readonly wasAtTarget: boolean };

const orAccept = "or add --accept-loss to go on without the later commits (docs/leave.md)";
const tryAgain = `Repair the repository and run the command again, ${orAccept}`;

const fieldOf = (control: string, name: string): string =>
  new RegExp(`^${name}: +(\\d+)`, "m").exec(control)?.[1] ?? "";

/** Undefined if the server is still in recovery. Otherwise the last line of its history says where that has ended. */
function promotionOf(stock: StockDirectory, control: string): Promotion | undefined {
  if (stock.has("recovery.signal") || stock.has("standby.signal")) {
    return undefined;
  }
  const timelines = ["Latest checkpoint's TimeLineID", "Min recovery ending loc's timeline"];
  const file = `pg_wal/${historyFileName(Math.max(...timelines.map((name) => Number(fieldOf(control, name)))))}`;
  const line = stock.has(file) ? stock.read(file).trim().split("\n").at(-1) : undefined;
  const [timeline = "0", lsn = "0/0", reason = ""] = line?.split("\t") ?? [];
  const wasAtTarget = /^(before|after|at restore point|reached consistency)/.test(reason);
  return { timeline: Number(timeline), lsn: lsnOf(lsn), wasAtTarget };
}

async function toEnd(
  archive: PlainArchive,
  named: string,
  promotion: Promotion | undefined,
): Promise<Replay> {
  const refuse = (error: unknown): never => {
    throw refused(`can't read the end of the archive: ${messageOf(error).trim()}. ${tryAgain}`);
  };
  const end = await findArchiveEnd(archive).catch(refuse);
  const lsn = await findLastRecord(archive, end).catch(refuse);
  const where = `${lsnText(lsn)} on timeline ${end.timeline}`;
  const restoreAgain = `Restore again with --target-timeline=0x${end.segment.slice(0, 8)}, ${orAccept}`;
  say(`The archive's last record is at ${where}.`);
  if (promotion !== undefined) {
    if (promotion.timeline !== end.timeline || promotion.lsn <= lsn) {
      throw refused(
        `the server in ${archive.data} has left recovery before the end of the archive, at ${lsnText(promotion.lsn)}, and can't replay more. ${restoreAgain}`,
      );
    }
    return { recovery: {} };
  }
  if (named !== "latest" && Number(named) !== end.timeline) {
    throw refused(`the restore follows timeline ${named}, but the archive ends at ${where}. ${restoreAgain}`);
  }
  return {
    recovery: {
      recovery_target_timeline: String(end.timeline),
      recovery_target_lsn: lsnText(lsn),
      recovery_target_inclusive: "on",
    },
    advice: `The archive goes on to ${where}, so the server was not promoted. ${tryAgain}`,
  };
}

/** The loss is no reason to stop at a skipped timeline, too. */
async function asFarAsPossible(archive: PlainArchive, named: string): Promise<Replay> {
  warn("WARNING: the replay may end before the archive does. Check the time of the last replayed commit.");
  const end = named === "latest" ? await findArchiveEnd(archive).catch(() => undefined) : undefined;
  return { recovery: end === undefined ? {} : { recovery_target_timeline: String(end.timeline) } };
}

async function planReplay(stock: StockDirectory, acceptsLoss: boolean): Promise<Replay> {
  // Any other copy of a node could lack commits, or have some that the cluster has dropped.
  if (!stock.read("postgresql.auto.conf").includes(restoreHeading)) {
    throw bad(
      `pgBackRest has not restored ${stock.data}. For the directories of stopped nodes, use --from-nodes`,
    );
  }
  const control = await stock.run("pg_controldata", ["-D", stock.data]);
  const promotion = promotionOf(stock, control);
  const targets = await Promise.all(targetNames.map((name) => stock.setting(name)));
  if (targets.some(Boolean) && promotion?.wasAtTarget !== false) {
    return {
      recovery: {},
      advice: "Repair the repository and run the command again, or restore to an earlier target",
    };
  }
  const archive = {
    data: stock.data,
    restoreCommand: await stock.setting("restore_command"),
    systemIdentifier: fieldOf(control, "Database system identifier"),
    segmentBytes: Number(fieldOf(control, "Bytes per WAL segment")),
  };
  const named = await stock.setting("recovery_target_timeline");
  return acceptsLoss ? asFarAsPossible(archive, named) : toEnd(archive, named, promotion);
}

export async function leaveFromBackup(request: StockRequest & { readonly acceptLoss?: boolean | undefined }) {
  const stock = new StockDirectory(request);
  using _lock = stock.lock();
  await stock.checkUnconverted();
  await checkNoneRuns(
    cohortIn(stock.data),
    "Nothing was changed. Leave a running cluster by a standby, or stop it first (docs/leave.md)",
  );
  const replay = stock.has(replayedFile)
    ? { recovery: {} }
    : await planReplay(stock, request.acceptLoss === true);
  await convert(stock, { ...replay, lines: [], isFromBackup: true });
  return done({ data: stock.data });
}
