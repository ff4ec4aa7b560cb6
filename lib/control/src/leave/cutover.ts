/**
 * quorate leave, for a running cluster: a stock standby takes over. The leader shuts down cleanly, so its last record is
 * a checkpoint. The standby is promoted only when it has replayed that record, and when all nodes have stopped for good
 * without having voted in a later term. Until then, any failure lets the cluster continue.
 *
 * Nothing may start the nodes again beside a promoted standby. So a node obeys only the standby for which it has stopped,
 * one command at a time works on a standby, and a node refuses late requests of that standby's earlier commands.
 */
import { randomUUID } from "node:crypto";
import { rm } from "node:fs/promises";
import { lsnOf } from "@quorate/backup/wal-archive.ts";
import { messageOf, poll } from "@quorate/common";
import { type LocalServer, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { manage, type ReplyOf, type RequestOf } from "@quorate/proto/management.ts";
import { SlotCopies } from "../adopt/slots.ts";
import { Sql } from "../adopt/sql.ts";
import type { ClusterNode, Shard } from "../deployment/deployment.ts";
import { askLeader, grpcAddress, leaderNode, takeSightings } from "../deployment/observe.ts";
import { lastingSocketIn } from "../deployment/superuser.ts";
import { bad } from "../error-codes.ts";
import { type Consent, confirmOnShards } from "../leader/consent.ts";
import { done, say, warn } from "../report.ts";
import { askStock, checkCatalogs, cleanCatalogs, removeUnusedPasswords } from "./catalogs.ts";
import { refused, StockDirectory, type StockRequest } from "./stock-directory.ts";
import { otherLibraries, withoutStandbyLines } from "./stock-settings.ts";

type Answer = ReplyOf<"leave"> & { readonly node: ClusterNode };

/** In the standby's directory, from when the nodes have stopped until the catalogs are clean. */
const releasedFile = "quorate.released";
/** In the standby's directory: its random id, and the number of the last attempt to take over. */
const attemptFile = "quorate.attempt";
const askTimeoutMs = 30_000;
/** A checkpoint may have to write all buffers. */
const checkpointTimeoutMs = 3_600_000;
/** The standby's replay may stand still for this long. */
const replayTimeoutMs = 20_000;

/** To compute this setting, PostgreSQL loads its preloaded libraries as a start does, and then ends. */
export async function checkLibraries(stock: StockDirectory): Promise<void> {
  const libraries = otherLibraries(stock.read("quorate.conf")).join();
  if (libraries === "") {
    return;
  }
  const settings = [`shared_preload_libraries=${libraries}`, `data_directory=${stock.data}`, "ssl=off"];
  const args = ["-D", stock.data, "-C", "shared_memory_size", ...settings.flatMap((each) => ["-c", each])];
  await stock.run("postgres", args).catch((error: unknown) => {
    throw refused(
      `stock PostgreSQL can't load the libraries that the cluster preloads: ${messageOf(error).trim()}. Install them for it, and run the command again. Nothing was changed`,
    );
  });
}

/** quorate leave --standby */
export async function prepareStandby(cluster: Shard, request: StockRequest) {
  const stock = new StockDirectory(request);
  using _lock = stock.lock();
  await stock.checkUnconverted();
  const conninfo = /^primary_conninfo\b.*/m.exec(stock.read("postgresql.auto.conf"))?.[0];
  // Another copy of a node may have WAL that no quorum has.
  if (!stock.has("backup_label") || !stock.has("standby.signal") || conninfo === undefined) {
    throw bad(
      `${stock.data} is not a new standby: make it with "pg_basebackup --write-recovery-conf" (docs/leave.md)`,
    );
  }
  if (!/target_session_attrs=\W*(primary|read-write)/.test(conninfo)) {
    warn("primary_conninfo lacks target_session_attrs=primary, so the standby may not find the next leader.");
  }
  await checkLibraries(stock);
  const { lines } = await askLeader(cluster, "logins", {});
  await stock.configure(lines.hba, { kept: ["primary_conninfo"] });
  say(`${stock.data} is a stock standby now. Start it with:\n  ${stock.startCommand}`);
  return done({ data: stock.data });
}

function serverIn(stock: StockDirectory): LocalServer {
  if (stock.has("quorate.conf") || !stock.runs) {
    throw refused(
      `no stock standby runs in ${stock.data}: prepare it with "quorate leave --standby", and start it. If the cluster doesn't run, use --from-nodes or --restored (docs/leave.md)`,
    );
  }
  const [, , , port, socketDirectory = ""] = stock.read("postmaster.pid").split("\n");
  return {
    socketDirectory: socketDirectory.startsWith("/") ? socketDirectory : stock.file(socketDirectory),
    port: Number(port),
  };
}

async function untilReplayed(server: LocalServer, lsn: string, isBeyond: boolean): Promise<void> {
  let replayed = "0/0";
  const hasIt = async (): Promise<boolean> => {
    replayed = String((await askStock(server, "select pg_last_wal_replay_lsn()::text as lsn"))[0]?.["lsn"]);
    return lsnOf(replayed) >= lsnOf(lsn) + BigInt(isBeyond);
  };
  await poll(hasIt, {
    what: `the standby to replay ${lsn} (its log says why it doesn't)`,
    timeoutMs: replayTimeoutMs,
    intervalMs: 20,
    progress: () => lsnOf(replayed),
    seen: () => replayed,
  });
}

async function checkStandby(server: LocalServer, stock: StockDirectory): Promise<void> {
  const [facts] = await askStock(
    server,
    `select pg_is_in_recovery() as follows, array(select format('line %s: %s', line_number, error)
      from pg_hba_file_rules where error is not null) as mistakes`,
  );
  if (facts?.["follows"] !== true) {
    throw refused(
      `the server in ${stock.data} is no standby. If it was promoted while the cluster ran, the two have different commits: discard it, and make a new standby`,
    );
  }
  const mistakes = facts["mistakes"] as string[];
  if (mistakes.length > 0) {
    throw refused(
      `the standby's pg_hba.conf would lock clients out. Nothing was changed.\n  ${mistakes.join("\n  ")}`,
    );
  }
  await checkCatalogs(server, "Nothing was changed.");
}

/** Returns the leader when the standby has nearly all of its WAL. */
async function catchUp(cluster: Shard, server: LocalServer): Promise<ClusterNode> {
  const leader = await leaderNode(cluster);
  const status = (await takeSightings(cluster)).find(({ id }) => id === leader.id)?.status;
  const [own] = await askStock(server, "select system_identifier::text as id from pg_control_system()");
  if (typeof status?.systemIdentifier === "string" && status.systemIdentifier !== own?.["id"]) {
    throw refused(
      `the standby is no copy of the cluster ${cluster.file.cluster}: name its cluster with --dir or --at`,
    );
  }
  // This leaves little for the shutdown to write.
  await untilReplayed(
    server,
    await manage(grpcAddress(leader), "checkpoint", {}, checkpointTimeoutMs),
    false,
  );
  // Equal positions mean nothing if a recovery has begun another history.
  const [stream] = await askStock(
    server,
    "select received_tli from pg_stat_wal_receiver where status = 'streaming'",
  );
  if (Number(stream?.["received_tli"]) !== status?.term) {
    throw refused(
      `the standby doesn't stream from the leader ${leader.id}: see its log. Nothing was changed`,
    );
  }
  say(`The standby has caught up with the leader ${leader.id}.`);
  return leader;
}

type Attempt = Omit<RequestOf<"leave">, "step">;

/** The caller has the lock. */
async function nextAttempt(stock: StockDirectory, isDry: boolean): Promise<Attempt> {
  const [id = randomUUID(), last = "0"] = stock.has(attemptFile) ? stock.read(attemptFile).split(" ") : [];
  const attempt = Number(last) + 1;
  await (isDry || stock.write(attemptFile, `${id} ${attempt}`));
  return { into: stock.place(id), attempt };
}

class Nodes {
  readonly #all: readonly ClusterNode[];
  readonly #attempt: Attempt;

  constructor(cluster: Shard, attempt: Attempt) {
    this.#all = cluster.file.nodes;
    this.#attempt = attempt;
  }

  /** Waits for every answer before it fails, so that no step overtakes another one. */
  async take(
    step: RequestOf<"leave">["step"],
    nodes = this.#all,
    timeoutMs = askTimeoutMs,
  ): Promise<Answer[]> {
    const failures: string[] = [];
    const answers = await Promise.all(
      nodes.map((node) =>
        manage(grpcAddress(node), "leave", { step, ...this.#attempt }, timeoutMs).then(
          (answer) => [{ ...answer, node }],
          (error: unknown) => {
            failures.push(`${node.id}: ${messageOf(error)}`);
            return [];
          },
        ),
      ),
    );
    if (failures.length > 0) {
      throw refused(
        `all nodes must take part, so that none of them can lead again:\n  ${failures.join("\n  ")}`,
      );
    }
    return answers.flat();
  }
}

/** `expected` is the leader that the standby streams from. There is none if an interrupted command has stopped it. */
async function stopNodes(
  nodes: Nodes,
  server: LocalServer,
  expected: ClusterNode | undefined,
): Promise<void> {
  const held = await nodes.take("hold");
  const leaders = held.filter(({ leads }) => leads).map(({ node }) => node);
  if (leaders.map(({ id }) => id).join() !== (expected?.id ?? "")) {
    throw refused("the leader has just changed");
  }
  const [last] = (expected === undefined ? held : await nodes.take("stop", leaders, checkpointTimeoutMs))
    .flatMap(({ node, shutdown }) => (shutdown === null ? [] : [{ id: node.id, ...shutdown }]))
    .sort((a, b) => b.term - a.term);
  if (last === undefined) {
    throw refused("the leader has not shut down cleanly, so the standby may lack commits");
  }
  await untilReplayed(server, last.lsn, true);
  const ahead = (await nodes.take("stop")).find(({ promisedTerm }) => promisedTerm > last.term);
  if (ahead !== undefined) {
    throw refused(`${ahead.node.id} has voted in a later term, so the standby may lack commits`);
  }
  say(`All nodes have stopped for good. The standby has the last record of ${last.id}, at ${last.lsn}.`);
}

/** Stops the nodes, and notes that in the standby's directory. If either fails, the cluster continues. */
async function release(
  nodes: Nodes,
  stock: StockDirectory,
  leader: ClusterNode | undefined,
  slots: SlotCopies | undefined,
): Promise<void> {
  try {
    await stopNodes(nodes, serverIn(stock), leader);
    await slots?.settle();
    await stock.write(releasedFile, "");
  } catch (error) {
    await rm(stock.file(releasedFile), { force: true });
    const outcome = await nodes.take("undo").then(
      async () => {
        // While the nodes stay stopped, the next command promotes the standby, and can't copy the slots again.
        await slots?.drop().catch(() => undefined);
        return "The cluster continues, and the standby was not promoted. Run the command again";
      },
      (failure: unknown) =>
        `The standby was not promoted, but not all nodes could be started again: ${messageOf(failure)}`,
    );
    throw refused(`${messageOf(error)}. ${outcome}`);
  }
}

/** The promotion may have begun, so nothing is undone any more. But somebody may have gone back to the cluster. */
async function checkStillStopped(nodes: Nodes, stock: StockDirectory): Promise<void> {
  const back = (await nodes.take("look")).filter(({ hasLeft }) => !hasLeft).map(({ node }) => node.id);
  if (back.length > 0) {
    throw refused(
      `the cluster was started again on ${back.join(", ")}, after it had stopped for the server in ${stock.data}: discard that server, and make a new standby`,
    );
  }
}

const sessionOn = ({ socketDirectory: host, port }: LocalServer): Sql =>
  new Sql(() => ({ host, port, user: "postgres", database: "postgres", ssl: false, options: ownSession }));

export async function cutOver(
  findCluster: () => Promise<Shard>,
  request: StockRequest & Consent & { dryRun?: boolean | undefined },
) {
  const stock = new StockDirectory(request);
  const server = serverIn(stock);
  using _lock = stock.lock();
  const isDry = request.dryRun === true;
  const isPrimary = async () => (await askStock(server, "select where not pg_is_in_recovery()")).length > 0;
  let beganMs: number | undefined;
  let nodes: Nodes | undefined;
  if (!stock.has(releasedFile)) {
    await checkStandby(server, stock);
    const cluster = await findCluster();
    nodes = new Nodes(cluster, await nextAttempt(stock, isDry));
    const before = await nodes.take("look");
    const isContinued = before.some(({ hasLeft }) => hasLeft) && !before.some(({ leads }) => leads);
    await (isContinued || confirmOnShards([cluster], request));
    const leader = isContinued ? undefined : await catchUp(cluster, server);
    using primary = leader && sessionOn(await lastingSocketIn(cluster, leader));
    using standby = sessionOn(server);
    const slots = primary && new SlotCopies(primary, standby, request.acceptLoss === true);
    if (isDry) {
      await slots?.rehearse();
    } else {
      await slots?.make();
      primary?.end();
      beganMs = performance.now();
      await release(nodes, stock, leader, slots);
    }
  } else if (!(await isPrimary())) {
    nodes = new Nodes(await findCluster(), await nextAttempt(stock, isDry));
    await checkStillStopped(nodes, stock);
  }
  if (isDry) {
    say("The standby can take over. Nothing has been changed.");
    return { data: stock.data };
  }
  await askStock(server, "select pg_promote(false) where pg_is_in_recovery()");
  await poll(isPrimary, { what: "the standby's promotion", timeoutMs: checkpointTimeoutMs, intervalMs: 20 });
  await removeUnusedPasswords(server);
  await stock.write("pg_hba.conf", withoutStandbyLines(stock.read("pg_hba.conf")));
  await askStock(server, "select pg_reload_conf()");
  const pauseMs = beganMs === undefined ? null : Math.round(performance.now() - beganMs);
  const after = pauseMs === null ? "" : `, after a pause of ${(pauseMs / 1000).toFixed(1)} s`;
  say(`Stock PostgreSQL takes writes on port ${server.port}${after}. Point your applications at it.`);
  // Their clients would otherwise go on waiting for a leader.
  await nodes
    ?.take("close")
    .catch(() => warn("Not all gateways could be stopped, so stop the nodes' services now."));
  await askStock(server, "alter system reset primary_conninfo");
  await cleanCatalogs(server);
  await stock.removeOurFiles();
  say("The nodes keep their data. Stop their services, and set up backups for the stock server.");
  return done({ data: stock.data, pauseMs });
}
