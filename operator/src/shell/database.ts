/** The operator's line to one cluster. It listens to the sidecars, and changes things by the operations of control/. */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  type Authority,
  codeOf,
  compareAuthorities,
  coversRevoked,
  hostPort,
  messageOf,
  operatorCredential,
  parseTrust,
  poll,
  QuorateError,
  writeDurable,
} from "@quorate/common";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import { compareSqlVersions } from "@quorate/config/sql-versions.ts";
import { changeProblem, nodeId, parseRuleset, type Ruleset } from "@quorate/consensus";
import { jobStatuses, presentJobs } from "@quorate/control/jobs/view.ts";
import type { Call, Name, Result } from "@quorate/control/operations/index.ts";
import { type ClusterPicture, pictureOf } from "@quorate/control/status/cluster-status.ts";
import { performInWorker } from "@quorate/control/worker.ts";
import { type ConnectOptions, clientCredentials, connectSidecar, type NodeStatus } from "@quorate/proto";
import { CohortWatcher } from "@quorate/proto/coordination/cohort-watcher.ts";
import {
  type Description,
  manage,
  type Operation,
  type ReplyOf,
  type RequestOf,
} from "@quorate/proto/management.ts";
import { leadsWithQuorum } from "@quorate/sidecar/roles.ts";
import type { LeaderFacts } from "../decide/facts.ts";
import { ports } from "../names.ts";
import { hasPod, type Roster, recorded, runs, type Shard } from "../roster.ts";

export type ShardObservation = {
  readonly picture: ClusterPicture;
  readonly statuses: ReadonlyMap<string, NodeStatus>;
  readonly descriptions: ReadonlyMap<string, Description>;
  /** The leader, if it has its quorum. */
  readonly writer: NodeStatus | undefined;
  readonly leader: LeaderFacts | undefined;
  /** The leader, while its description is missing or lacks the answer of its Postgres. */
  readonly lateLeader: Pick<LeaderFacts, "id" | "ruleset"> | undefined;
  /** Present while the shard is suspended, if enough nodes answer for it to wake. */
  readonly sleeper?: LeaderFacts | undefined;
  /** Each node has answered or failed at least once. */
  readonly isHeard: boolean;
};

export type PerformOptions = {
  readonly shard?: string | undefined;
  readonly stdin?: string;
  readonly timeoutMs?: number;
};

const dayMs = 86_400_000;
/** Nine, each with a replacement. */
const maxNodes = 18;
const describeMs = 5_000;
const wakeMs = 60_000;

const gist = (status: NodeStatus | undefined): string =>
  status === undefined
    ? ""
    : [
        status.postgres,
        status.state,
        status.term,
        status.sleep,
        status.ruleset?.version,
        status.receiver?.state,
        status.diskFull,
        status.disk?.level,
        status.disk?.refusedFor,
        leadsWithQuorum(status),
      ].join();

function leaderFacts(
  writer: NodeStatus | undefined,
  descriptions: ReadonlyMap<string, Description>,
): LeaderFacts | undefined {
  const parsed = parseRuleset(writer?.ruleset?.text ?? "");
  const own = descriptions.get(writer?.node ?? "");
  // The first node runs no orchestrator until it has founded the cluster.
  const isFounding = own?.record.nodes.length === 1 && own.decisions === null;
  if (!parsed.ok || parsed.ruleset.cohort.length > maxNodes || !own?.versions.postgres || isFounding) {
    return undefined;
  }
  return {
    id: own.node,
    major: Number.parseInt(own.versions.postgres, 10),
    ...recordedFacts(own, parsed.ruleset),
  };
}

function sleeperFacts(
  statuses: readonly NodeStatus[],
  descriptions: ReadonlyMap<string, Description>,
  major: number,
): LeaderFacts | undefined {
  const parsed = parseRuleset(statuses.find(({ sleep }) => sleep === "suspended")?.ruleset?.text ?? "");
  const [newest] = [...descriptions.values()].sort((a, b) => b.record.version - a.record.version);
  if (!parsed.ok || parsed.ruleset.cohort.length > maxNodes || newest === undefined || !isAsleep(statuses)) {
    return undefined;
  }
  const able = statuses.filter(
    ({ postgres, operatorStopped }) => !operatorStopped && postgres !== "failed" && postgres !== "absent",
  );
  const canWake = changeProblem([parsed.ruleset], new Set(able.map(({ node }) => nodeId(node)))) === null;
  return canWake ? { id: "", major, ...recordedFacts(newest, parsed.ruleset) } : undefined;
}

const isAsleep = (statuses: readonly NodeStatus[]): boolean =>
  statuses.some(({ sleep }) => sleep === "suspended") && !statuses.some(leadsAwake);

const leadsAwake = (status: NodeStatus): boolean => leadsWithQuorum(status) && status.sleep !== "suspended";

function recordedFacts(own: Description, ruleset: Ruleset): Omit<LeaderFacts, "id" | "major"> {
  const { nodes, formerIds, settings, previousSettings, leadership } = own.record;
  return {
    ruleset,
    recordedIds: nodes.map(({ id }) => id),
    formerIds,
    settings,
    preference: leadership ?? {},
    isEarlier: own.versions.sql ? compareSqlVersions(own.versions.sql, sqlVersion) < 0 : undefined,
    isSettingUnfinished: previousSettings !== null,
    wantedShards: own.record.growth?.memory.wantedShards,
    jobs: jobStatuses(presentJobs([own])),
  };
}

function lateLeaderOf(
  writer: NodeStatus | undefined,
  descriptions: ReadonlyMap<string, Description>,
): ShardObservation["lateLeader"] {
  const parsed = parseRuleset(writer?.ruleset?.text ?? "");
  return writer === undefined || !parsed.ok || descriptions.get(writer.node)?.versions.postgres
    ? undefined
    : { id: writer.node, ruleset: parsed.ruleset };
}

/** Options of Node for a worker. The servers that it talks to are a user's, so it may start no program. */
export const confinedTo = (dir: string): string[] => [
  "--permission",
  "--allow-net",
  // Node calls the option above experimental, and the warning would become part of the worker's messages.
  "--disable-warning=ExperimentalWarning",
  "--allow-fs-read=*",
  `--allow-fs-write=${dir}`,
  "--max-old-space-size=256",
];

/** As one line, for a status. It names what blocks an upgrade. It has no cause, which messageOf() would add again. */
export function failInOneLine(error: unknown): never {
  const blocks = error instanceof QuorateError ? error.details["blocks"] : undefined;
  const parts = [messageOf(error), ...(Array.isArray(blocks) ? blocks.map((text) => `blocks ${text}`) : [])];
  // No user can look into the operator's temporary directory.
  const text = parts.join(" ").replaceAll(/\/\S*\/operator\.pem/g, "the operator's certificate");
  const line = text.replace("--accept-loss", "spec.acceptLoss").replaceAll(/\s+/g, " ").trim().slice(0, 800);
  throw Object.assign(new Error(line), { code: codeOf(error) });
}

export class Database {
  readonly #dir = mkdtempSync(path.join(tmpdir(), "quorate-operator-"));
  readonly #cert = path.join(this.#dir, "operator.pem");
  /** Not by address: a user who edits a roster must not get another cluster's certificate. */
  readonly #access: ConnectOptions = {
    credentials: clientCredentials({ ca: this.#cert, cert: this.#cert, key: this.#cert }),
  };
  /** By host. */
  readonly #watchers = new Map<string, CohortWatcher>();
  readonly #ended = new AbortController();
  readonly #changed: () => void;
  /** The day, and the authority. */
  #certifiedFor = "";
  /** The cluster's record as each node has last described it, by host. */
  #records = new Map<string, Description["record"]>();
  /** The nodes that described themselves when they were last asked. */
  #answering = new Set<string>();
  #roster: Roster | undefined;
  #rotated: { readonly versions: string; readonly values: Record<string, string> } | undefined;

  constructor(changed: () => void) {
    this.#changed = changed;
  }

  close(): void {
    this.#ended.abort();
    this.#watch([]);
    rmSync(this.#dir, { recursive: true, force: true });
  }

  #watch(hosts: readonly string[]): void {
    for (const [host, watcher] of this.#watchers) {
      if (!hosts.includes(host)) {
        watcher.close();
        this.#watchers.delete(host);
      }
    }
    for (const host of hosts.filter((each) => !this.#watchers.has(each))) {
      let last: string | undefined;
      const watcher = new CohortWatcher({
        watcher: "operator",
        nowMs: () => performance.now(),
        intervalMs: 2_000,
        silenceMs: 8_000,
        connect: (address) => connectSidecar(address, this.#access),
        onEvent: ({ view }) => {
          const now = gist(view.reachable ? view.status : undefined);
          if (now !== last) {
            this.#changed();
          }
          last = now;
        },
      });
      watcher.add(hostPort(host, ports.grpc));
      this.#watchers.set(host, watcher);
    }
  }

  #hosts(shard?: string): string[] {
    const shards =
      this.#roster?.shards.filter((each) => runs(each) && (shard ?? each.name) === each.name) ?? [];
    return shards.flatMap(({ nodes }) => nodes.filter(hasPod).flatMap(({ host }) => host ?? []));
  }

  #status(host: string): NodeStatus | undefined {
    const [view] = this.#watchers.get(host)?.views() ?? [];
    return view?.reachable ? view.status : undefined;
  }

  /** By shard. */
  async look(roster: Roster, authority: Authority): Promise<Map<string, ShardObservation>> {
    const occasion = `${Math.floor(Date.now() / dayMs)} ${authority.cert}`;
    if (this.#certifiedFor !== occasion) {
      await writeDurable(this.#cert, await operatorCredential(authority, "kubernetes", 30));
      this.#certifiedFor = occasion;
    }
    this.#roster = roster;
    this.#watch(this.#hosts());
    const sights = roster.shards
      .filter(runs)
      .map(async (shard) => [shard.name, await this.#sight(shard, roster.major)] as const);
    const seen = new Map(await Promise.all(sights));
    this.#records = new Map(
      [...seen.values()].flatMap(({ picture, descriptions }) =>
        picture.nodes.flatMap(({ id, host }) => {
          const record = descriptions.get(id)?.record;
          return record === undefined ? [] : [[host, record] as const];
        }),
      ),
    );
    const described = [...seen.values()].flatMap(({ descriptions }) => [...descriptions.values()]);
    this.#answering = new Set(described.map(({ node }) => node));
    await this.#readRotated();
    return seen;
  }

  /** The nodes of the first shard that don't answer. */
  unableToBeHome(roster: Roster | undefined): string[] {
    const nodes = roster?.shards[0]?.nodes.filter(hasPod) ?? [];
    return nodes.map(({ id }) => id).filter((id) => !this.#answering.has(id));
  }

  /** By name, after "quorate secret rotate". Undefined: no node has told them yet. */
  get rotatedSecrets(): Readonly<Record<string, string>> | undefined {
    return this.#rotated?.values;
  }

  /** Only home's leader is asked: another node may have missed a rotation. */
  async #readRotated(): Promise<void> {
    const host = this.#hosts(this.#roster?.shards[0]?.name).find((each) => {
      const status = this.#status(each);
      return status !== undefined && leadsWithQuorum(status);
    });
    const wanted = this.#records.get(host ?? "")?.secrets;
    const versions = JSON.stringify(wanted);
    if (host === undefined || wanted === undefined || versions === this.#rotated?.versions) {
      return;
    }
    const reply = await manage(hostPort(host, ports.grpc), "secrets", {}, describeMs, this.#access).catch(
      () => undefined,
    );
    const values = Object.entries(wanted).flatMap(([name, { version }]) => {
      const state = reply?.states[name];
      return state !== undefined && state.version >= version ? [[name, state.value]] : [];
    });
    if (values.length === Object.keys(wanted).length) {
      this.#rotated = { versions, values: Object.fromEntries(values) };
      this.#changed();
    }
  }

  /** After "quorate certs rotate", or a revocation. Undefined: no node has a newer one, or none gives it now. */
  async newerAuthority(own: Authority): Promise<Authority | undefined> {
    const ours = parseTrust(own.cert);
    const isNews = (version = 0, revoked: Description["record"]["revokedCertificates"] = []): boolean =>
      version > ours.version || !coversRevoked(ours.revoked, revoked);
    for (const [host, record] of this.#records) {
      const found = isNews(record.authorityVersion, record.revokedCertificates)
        ? await manage(hostPort(host, ports.grpc), "authority", {}, describeMs, this.#access).catch(
            () => undefined,
          )
        : undefined;
      const theirs = parseTrust(found?.cert ?? "");
      if (
        found !== undefined &&
        compareAuthorities(theirs, ours) >= 0 &&
        isNews(theirs.version, [...theirs.revoked])
      ) {
        return found;
      }
    }
    return undefined;
  }

  async #sight(shard: Shard, major: number): Promise<ShardObservation> {
    const nodes = shard.nodes.filter(hasPod).map(recorded);
    const asked = nodes
      .filter(({ host }) => this.#status(host) !== undefined)
      .map(({ host }) =>
        manage(hostPort(host, ports.grpc), "describe", {}, describeMs, this.#access).catch(() => []),
      );
    const descriptions = new Map((await Promise.all(asked)).flat().map((each) => [each.node, each]));
    const sightings = nodes.map(({ id, zone, host }) => ({
      id,
      zone,
      host,
      port: ports.postgres,
      status: this.#status(host),
    }));
    const statuses = new Map<string, NodeStatus>(
      sightings.flatMap(({ id, status }) => (status ? [[id, status]] : [])),
    );
    const picture = pictureOf(shard.name, sightings);
    const writer = [...statuses.values()].find((each) => each.node === picture.leader && leadsAwake(each));
    const views = nodes.flatMap(({ host }) => this.#watchers.get(host)?.views() ?? []);
    const isHeard = views.every(({ reachable, lastEnd }) => reachable || lastEnd !== undefined);
    return {
      picture,
      statuses,
      descriptions,
      writer,
      leader: leaderFacts(writer, descriptions),
      lateLeader: lateLeaderOf(writer, descriptions),
      sleeper: sleeperFacts([...statuses.values()], descriptions, major),
      isHeard,
    };
  }

  #statuses(shard: string | undefined): NodeStatus[] {
    return this.#hosts(shard).flatMap((host) => this.#status(host) ?? []);
  }

  /** Wakes the suspended shards, and waits for their leaders. */
  async wake(): Promise<void> {
    await Promise.all((this.#roster?.shards ?? []).map(({ name }) => this.#wake(name)));
  }

  async #wake(shard: string | undefined): Promise<void> {
    const isLed = (): boolean => this.#statuses(shard).some(leadsAwake);
    if (isLed() || this.#statuses(shard).every(({ sleep }) => sleep === undefined)) {
      return;
    }
    const asked = this.#hosts(shard).map(async (host) => {
      const client = connectSidecar(hostPort(host, ports.grpc), this.#access);
      await client.control({ action: "wake" }, { deadlineMs: describeMs }).finally(() => client.close());
    });
    await Promise.allSettled(asked);
    await poll(async () => isLed(), { what: `${shard} to wake`, timeoutMs: wakeMs });
  }

  /** A suspended shard is woken first. */
  async #leaderOf(shard: string | undefined = this.#roster?.shards[0]?.name): Promise<string> {
    await this.#wake(shard);
    const host = this.#hosts(shard).find((each) => {
      const status = this.#status(each);
      return status !== undefined && leadsWithQuorum(status);
    });
    if (host === undefined) {
      throw new Error(`no node leads ${shard ?? "the cluster"}`);
    }
    return host;
  }

  /** Home has no leader with a quorum, and isn't merely suspended or waking. False before the first look. */
  get isLeaderless(): boolean {
    const statuses = this.#statuses(this.#roster?.shards[0]?.name);
    return (
      this.#roster !== undefined &&
      !statuses.some((each) => leadsWithQuorum(each) || each.sleep !== undefined)
    );
  }

  /** Default: of home. */
  async askLeader<Name extends Operation>(
    shard: string | undefined,
    name: Name,
    request: RequestOf<Name>,
    timeoutMs?: number,
  ): Promise<ReplyOf<Name>> {
    return manage(hostPort(await this.#leaderOf(shard), ports.grpc), name, request, timeoutMs, this.#access);
  }

  /** A pod that restarts next must already have the leader's record on its volume. */
  async spreadRecord(shard: string): Promise<void> {
    await Promise.allSettled(
      this.#hosts(shard).map((host) =>
        manage(hostPort(host, ports.grpc), "refreshRecord", {}, describeMs, this.#access),
      ),
    );
  }

  /** Runs the operation in a confined worker. Each operation can be interrupted and run again. */
  async perform<Of extends Name>(
    call: Call<Of>,
    { shard, stdin = "", timeoutMs = dayMs }: PerformOptions = {},
  ): Promise<Result<Of>> {
    const which = shard !== undefined && this.#roster?.spec.shards !== undefined && { shard };
    const target = { at: await this.#leaderOf(shard), cert: this.#cert, ...which };
    return performInWorker<Of>(
      { ...call, target },
      {
        execArgv: confinedTo(this.#dir),
        env: { ...process.env, TMPDIR: this.#dir, NODE_COMPILE_CACHE: path.join(this.#dir, "compiled") },
        stdin,
        timeoutMs,
        signal: this.#ended.signal,
      },
    ).catch(failInOneLine);
  }
}
