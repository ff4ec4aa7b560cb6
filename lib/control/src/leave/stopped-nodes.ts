/**
 * quorate leave --from-nodes: stock PostgreSQL gets a copy of the stopped node with the newest log. That is the choice
 * of an election (docs/internals/protocol.md), so the copy has every acknowledged commit. Its tail may also have commits
 * whose clients never got an answer.
 */
import { randomUUID } from "node:crypto";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { chmod, chown, link, mkdir, readdir, rm, symlink } from "node:fs/promises";
import path from "node:path";
import { targetSettings } from "@quorate/backup/archive-replay.ts";
import { type LogEnd, readLogEnd } from "@quorate/backup/log-end.ts";
import { lsnText } from "@quorate/backup/wal-archive.ts";
import {
  codeOf,
  formats,
  livePid,
  readStored,
  removeDurable,
  run,
  stamped,
  withinRoom,
  writeCheckedJson,
} from "@quorate/common";
import { linesOfFile } from "@quorate/config/access-lines.ts";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { type NodePaths, nodePaths } from "@quorate/config/node-paths.ts";
import { removalByLeaving, removalSchema } from "@quorate/config/removal.ts";
import { loadSidecarConfig, type SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { bad } from "../error-codes.ts";
import { done, say, warn } from "../report.ts";
import { removeTailLeftovers } from "./dropped-tail.ts";
import { realPath, refused, rulesOfNode, StockDirectory, type StockRequest } from "./stock-directory.ts";
import { checkNoneRuns, cohortIn, convert } from "./stopped-copy.ts";

export type NodesRequest = StockRequest & {
  readonly fromNodes: readonly string[];
  readonly acceptLoss?: boolean | undefined;
  readonly dryRun?: boolean | undefined;
};

type StoppedNode = {
  readonly id: string;
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  /** The cluster has gone on without it. */
  readonly isRemoved: boolean;
};
type Candidate = StoppedNode & {
  readonly end: LogEnd;
  readonly identifier: string;
  readonly replayedTimeline: number;
};

const copyTimeoutMs = 7 * 86_400_000;
const reportEveryMs = 10_000;

async function openNode(dir: string, into: string): Promise<StoppedNode> {
  const file = path.join(dir, machineFiles.config);
  if (!existsSync(file)) {
    throw bad(
      `--from-nodes: ${dir} has no ${machineFiles.config}: name the directories that have data/ and state/`,
    );
  }
  const config = loadSidecarConfig(file);
  const { id } = config.node;
  // The directory may be mounted at another place than its configuration says.
  const paths = nodePaths(realPath(dir));
  if ((livePid(paths.pidFile) ?? livePid(path.join(paths.data, "postmaster.pid"))) !== undefined) {
    throw refused(`${id} still runs in ${dir}: stop all nodes first, or leave by a standby (docs/leave.md)`);
  }
  const removal = await readStored(formats.marker, removalSchema, paths.removed);
  const leftFor = removal.kind === "ok" ? removal.value.leftFor : undefined;
  if (leftFor !== undefined && leftFor !== into) {
    throw refused(
      `${id} has already given the database to the server in ${leftFor}, which may have newer commits. If that server is gone, delete ${paths.removed}`,
    );
  }
  return { id, config, paths, isRemoved: removal.kind === "ok" && leftFor === undefined };
}

async function examine(node: StoppedNode, stock: StockDirectory): Promise<Candidate[]> {
  const { id, paths } = node;
  if (!existsSync(path.join(paths.data, "PG_VERSION"))) {
    say(`${id} has no data.`);
    return [];
  }
  await stock.checkVersion(paths.data);
  const control = await stock.run("pg_controldata", ["-D", paths.data]);
  const field = (name: string): string => new RegExp(`^${name}: +(\\d+)`, "m").exec(control)?.[1] ?? "";
  const end = await readLogEnd(paths.data, control);
  if (end === undefined) {
    say(`The WAL of ${id} is damaged, because it ends before changes that its data files have.`);
    return [];
  }
  say(`The log of ${id} ends at ${lsnText(end.lsn)} in term ${end.timeline}.`);
  const replayedTimeline =
    Number(field("Min recovery ending loc's timeline")) || Number(field("Latest checkpoint's TimeLineID"));
  return [{ ...node, end, identifier: field("Database system identifier"), replayedTimeline }];
}

/** Of equal logs, the one that was replayed into the later term has no files left of a tail that it has dropped. */
const newestFirst = (a: Candidate, b: Candidate): number =>
  b.end.timeline - a.end.timeline || Number(b.end.lsn - a.end.lsn) || b.replayedTimeline - a.replayedTimeline;

async function choose(
  nodes: readonly StoppedNode[],
  stock: StockDirectory,
  acceptsLoss: boolean,
): Promise<Candidate> {
  const candidates: Candidate[] = [];
  for (const node of nodes) {
    candidates.push(...(await examine(node, stock)));
  }
  const [newest] = candidates.toSorted(newestFirst);
  if (newest === undefined) {
    throw refused("none of these nodes has usable data: restore a backup instead (docs/leave.md)");
  }
  const stranger = candidates.find(({ identifier }) => identifier !== newest.identifier);
  if (stranger !== undefined) {
    throw bad(
      `--from-nodes: ${stranger.paths.root} and ${newest.paths.root} belong to different clusters or shards`,
    );
  }
  const cohort = cohortIn(newest.paths.data);
  await checkNoneRuns(
    cohort,
    "Nothing was changed. Stop all nodes first, or leave by a standby (docs/leave.md)",
  );
  const missing = cohort.filter(({ id }) => !candidates.some((each) => each.id === id)).map(({ id }) => id);
  if (missing.length > 0 || cohort.length === 0 || newest.isRemoved) {
    const doubt = `${missing.join(", ") || "other nodes"} may have commits that these nodes lack`;
    if (!acceptsLoss) {
      throw refused(
        `${doubt}. Add the missing directories, or go on with --accept-loss (docs/leave.md). Nothing was changed`,
      );
    }
    warn(`WARNING: ${doubt}. Make sure that the missing nodes never start again.`);
  }
  // Stock PostgreSQL would replay into that directory, and overwrite the node's own files.
  const used = newest.end.newTablespaces.find(
    (each) => each !== "" && (!existsSync(each) || readdirSync(each).length > 0),
  );
  if (used !== undefined) {
    throw refused(
      `the log of ${newest.id} creates a tablespace in ${used}, which must be an empty directory on this machine. Use another machine, or start the cluster and stop it cleanly`,
    );
  }
  say(`${newest.id} has the newest log.`);
  return newest;
}

/** Links are followed, so that the copy shares no file with the node. Tablespaces go into a directory beside it. */
async function copyData(
  { id, paths, end }: Candidate,
  stock: StockDirectory,
  tablespaces: string,
): Promise<void> {
  const { owner } = stock;
  const makeDirectory = async (directory: string): Promise<void> => {
    await mkdir(directory, { recursive: true });
    await chmod(directory, 0o700);
    await (owner && chown(directory, owner.uid, owner.gid));
  };
  const options = { cwd: "/", timeoutMs: copyTimeoutMs, ...(owner && { user: owner }) };
  const bytes = Number.parseInt((await run("du", ["-sL", "-B1", paths.data], options)).stdout, 10);
  say(`Copying ${Math.ceil(bytes / 1024 ** 2)} MB from ${id} to ${stock.data}.`);
  await makeDirectory(stock.data);
  const beganMs = performance.now();
  const ticker = setInterval(
    () => say(`  still copying after ${Math.round((performance.now() - beganMs) / 1000)} s`),
    reportEveryMs,
  );
  try {
    await withinRoom({ what: "the copy", directory: stock.data, bytes }, undefined, (signal) =>
      run("cp", ["-RLT", "--preserve=mode", "--reflink=auto", "--", paths.data, stock.data], {
        ...options,
        signal,
      }),
    );
    for (const name of await readdir(stock.file("pg_tblspc"))) {
      await makeDirectory(tablespaces);
      await run("mv", ["--", stock.file(`pg_tblspc/${name}`), tablespaces], options);
      await symlink(path.join(tablespaces, name), stock.file(`pg_tblspc/${name}`));
    }
    await rm(stock.file("postmaster.pid"), { force: true });
    await removeTailLeftovers(stock, end.newRelations);
    // A standby with a logical slot needs hot_standby, which the private server can't have. An archive recovery doesn't.
    await rm(stock.file("standby.signal"), { force: true });
    await stock.write("recovery.signal", "");
    await stock.run("initdb", ["--sync-only", `--pgdata=${stock.data}`], copyTimeoutMs);
  } finally {
    clearInterval(ticker);
  }
}

/** Returns false if the node has a marker already. Of two commands, only one can create it. */
async function mark({ paths }: StoppedNode, into: string): Promise<boolean> {
  const draft = `${paths.removed}.${randomUUID()}.tmp`;
  // The sidecar may run as another user, who must be able to read the file.
  await writeCheckedJson(draft, stamped(formats.marker, removalByLeaving(into)), { mode: 0o644 });
  try {
    return await link(draft, paths.removed).then(
      () => true,
      (error: unknown) => (codeOf(error) === "EEXIST" ? false : Promise.reject(error)),
    );
  } finally {
    await removeDurable(draft);
  }
}

export async function leaveFromNodes(request: NodesRequest) {
  const stock = new StockDirectory(request);
  const into = stock.place(randomUUID());
  const tablespaces = `${stock.data}.tablespaces`;
  const checkEmpty = (): void => {
    const inUse = [stock.data, tablespaces].find((each) => existsSync(each) && readdirSync(each).length > 0);
    if (inUse !== undefined) {
      throw bad(`${inUse} is not empty: choose a new or an empty directory`);
    }
  };
  checkEmpty();
  const nodes = await Promise.all(request.fromNodes.map((dir) => openNode(dir, into)));
  const newest = await choose(nodes, stock, request.acceptLoss === true);
  const { timeline, lsn } = newest.end;
  const result = { data: stock.data, node: newest.id, term: timeline, lsn: lsnText(lsn) };
  if (request.dryRun === true) {
    say("Nothing has been changed.");
    return result;
  }
  await mkdir(stock.data, { recursive: true });
  using _lock = stock.lock();
  checkEmpty();
  const marked: StoppedNode[] = [];
  const linesFile = path.join(newest.paths.own, "hba-lines.conf");
  try {
    // In one order, so that one of two commands gets all nodes.
    for (const node of nodes.toSorted((a, b) => (a.id < b.id ? -1 : 1))) {
      if (await mark(node, into)) {
        marked.push(node);
      } else {
        await openNode(node.paths.root, into);
      }
    }
    // A node that has started since the first look has not seen the file.
    await Promise.all(request.fromNodes.map((dir) => openNode(dir, into)));
    await copyData(newest, stock, tablespaces);
    await convert(stock, {
      recovery: { ...targetSettings({ kind: "latest" }, timeline), restore_command: "false" },
      endLsn: lsn,
      lines: existsSync(linesFile) ? linesOfFile(readFileSync(linesFile, "utf8")) : [],
      rules: rulesOfNode(newest.config),
    });
  } catch (error) {
    // Both were empty. The copy goes first, so that it never exists beside nodes that may run.
    for (const directory of [stock.data, tablespaces].filter(existsSync)) {
      for (const name of await readdir(directory)) {
        await rm(path.join(directory, name), { recursive: true, force: true });
      }
    }
    await Promise.all(marked.map(({ paths }) => removeDurable(paths.removed)));
    throw error;
  }
  say(`${nodes.map(({ id }) => id).join(", ")} keep their data, but no longer start PostgreSQL.`);
  return done(result);
}
