/** All who have logged in to a worker: sessions, and replication connections that are passed through. */

import { randomInt } from "node:crypto";
import { closeSync } from "node:fs";
import { deserialize } from "node:v8";
import { isOfLaterEra } from "@quorate/consensus/era-terms.ts";
import { cancelRequest } from "@quorate/wire/build.ts";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import { Baseline } from "../backend/baseline.ts";
import type { Connection } from "../backend/connection.ts";
import { isDelegated } from "../backend/delegation.ts";
import type { Pool } from "../backend/pool.ts";
import { type Reported, settingsOf } from "../backend/settings.ts";
import { Listeners } from "../listen/listeners.ts";
import { identityOf, maxConnections } from "../logins/access.ts";
import type { Proof } from "../logins/login.ts";
import type { Startup } from "../logins/startup.ts";
import type { Endpoint } from "../route/endpoint.ts";
import type { View } from "../route/leader-source.ts";
import type { Branch } from "../session/branch.ts";
import { arrivingIn, type MovedClient, packUp, unpack } from "../session/moving.ts";
import { readyIdle } from "../session/outcome.ts";
import { aboveProcessIds, numberBits } from "../session/process-ids.ts";
import { Session } from "../session/session.ts";
import type { SessionHost } from "../session/session-host.ts";
import type { Tracer } from "../tracing/tracer.ts";
import type { Link, LinkOwner, ServerSideLink } from "../transport/transport.ts";
import { CancelKeys } from "./cancel-keys.ts";
import type { Departures, Parcel } from "./departures.ts";
import type { Pools } from "./pools.ts";
import { SessionSweep } from "./session-sweep.ts";
import type { Shared } from "./shared.ts";
import { Tunnel } from "./tunnel.ts";

/** What a session takes from its startup packet. */
export type SessionSpec = Pick<
  Startup,
  "database" | "user" | "settings" | "readOnly" | "own" | "minorVersion"
> & {
  /** The login, if it is one for logical replication, and may read change feeds over shards. */
  readonly replicates?: Startup | undefined;
  /** What another shard reports with these settings. The session then needs no server before its first request. */
  readonly greeting?: Reported;
  /** That of the sharded session that it is a part of. */
  readonly baseline?: Baseline | undefined;
  /**
   * Only for the shard sessions of a sharded session that another process has begun: what its client was told there.
   */
  readonly moved?:
    | { readonly processId: number; readonly cancelKey: string; readonly readsOwn: boolean }
    | undefined;
};

/** What is known here of a moving client of a sharded database. shards/moving.ts packs and reads the rest. */
export type MovedShardedClient = Omit<MovedClient, "statements" | "seenLsn" | "idleMs"> & {
  readonly prepared: readonly unknown[];
};

/** Takes the clients of sharded databases that come from another process. */
export interface ShardedArrivals {
  adopt(fd: number, moved: MovedShardedClient): boolean;
}

const newEra = wireError("FATAL", "57P01", "the cluster was recovered, or its standby region was promoted", {
  detail: "Commits that this session has made or seen may be lost.",
  hint: "Connect again.",
});

/** 0: no node serves. */
const termOf = ({ leader, followers }: View): number => leader?.term ?? followers[0]?.term ?? 0;

export class Clients implements SessionHost {
  readonly shared: Shared;
  readonly tunnels = new Set<Tunnel>();
  readonly listeners = new Listeners();
  readonly #pools: Pools;
  readonly #sessions = new Map<number, Session>();
  readonly #cancelKeys = new CancelKeys();
  readonly #sweep: SessionSweep;
  #last: number;
  #expected = 0;
  #term: number;
  #departures: Departures | undefined;

  constructor(shared: Shared, pools: Pools) {
    this.shared = shared;
    this.#pools = pools;
    this.#term = termOf(shared.options.leaders.view);
    this.#sweep = new SessionSweep(this, pools);
    // If all tenants used the same numbers, one guessed cancel key would be tried on a client of each.
    const first = shared.options.tenant === undefined ? 1 : randomInt(1 << (numberBits - 2));
    // Each process begins elsewhere than the one before it, whose clients come with their numbers.
    this.#last = ((shared.options.generation % 4) << (numberBits - 2)) | first;
  }

  get size(): number {
    return this.#sessions.size;
  }

  /** The last in which a node has served them. */
  get term(): number {
    return this.#term;
  }

  #hasNewEraSince(term = 0): boolean {
    return term > 0 && isOfLaterEra(this.#term, term);
  }

  values(): IterableIterator<Session> {
    return this.#sessions.values();
  }

  // --- coming

  /** The pool of somebody who has logged in. */
  poolOf({ database, user }: SessionSpec, proof: Proof | undefined): Pool {
    const before = this.#pools.get(`${database}\0${user}`);
    // The role has lost its company login. Its earlier sessions must not go on with the keys of the new password.
    // As a rule its identity has changed, too, but not if it has lost that login by becoming privileged.
    if (proof !== undefined && !isDelegated(proof.keys) && isDelegated(before?.account.keys)) {
      before?.end();
    }
    const pool = this.#pools.of(database, user, undefined, undefined, proof && identityOf(proof.entry));
    if (proof !== undefined) {
      // The keys of a password that is about to end must not replace those of the new one.
      const isFormer =
        "verifier" in proof.keys &&
        proof.entry.formerVerifier?.includes(proof.keys.verifier.storedKey.toString("base64"));
      pool.account.useKeys(proof.keys, isFormer ? Number.NEGATIVE_INFINITY : proof.entry.readAtMs);
      pool.account.noteSuperuser(proof.entry.superuser);
    }
    if (proof !== undefined && pool.servers.size > maxConnections(proof.entry)) {
      pool.giveUp(pool.servers.size - maxConnections(proof.entry));
    }
    return pool;
  }

  /** Somebody who has logged in keeps his place while he has no session yet. Returns the function that ends it. */
  expect(pool: Pool): () => void {
    this.#expected++;
    pool.account.clientComes();
    return () => {
      this.#expected--;
      pool.account.clientLeaves();
      this.#count();
      this.#pools.countClients(pool);
    };
  }

  /** Whoever has proved himself gets a session; the link is its own from now on. `known`: its number on another shard. */
  begin(link: Link, request: SessionSpec, proof: Proof | undefined, known?: number): Session {
    const { settings, baseline, readOnly } = request;
    const pool = this.poolOf(request, proof);
    const told = known ?? request.moved?.processId;
    const id = told === undefined ? this.newId() : this.#idOf(told);
    const own = request.own || pool.known.traits.loginTriggers;
    const start = { host: this, link, pool, id, settings, baseline, readOnly, own };
    const session = new Session(start, (error, raw) => {
      if (error === undefined) {
        this.#welcome(session, link, request);
        return;
      }
      const bytes = raw ?? errorBytes({ ...error, severity: "FATAL" });
      if (link.whole === undefined) {
        pool.host.queries.outcomes.notGreeted(bytes);
      }
      link.send(bytes, 0, bytes.length);
      link.close();
    });
    this.#sessions.set(id, session);
    this.#count();
    pool.account.clientComes();
    this.#pools.countClients(pool);
    session.branch.greet(request.greeting);
    return session;
  }

  #welcome(session: Session, link: Link, request: SessionSpec): void {
    const { id, branch } = session;
    const { reported } = branch;
    const told = request.readOnly ? reported.with("in_hot_standby", "on") : reported;
    link.send(told.messages, 0, told.messages.length);
    // A client with its own server connection gets that server's process id.
    const own = branch.own ? branch.server : undefined;
    session.setProcessId(own?.processId ?? this.processId(id));
    const key = this.newCancelKey(id, request.minorVersion, session.processId);
    link.send(key, 0, key.length);
    if (request.moved !== undefined) {
      session.setProcessId(request.moved.processId);
      this.#cancelKeys.forget(id);
      this.#cancelKeys.take(id, request.moved.cancelKey);
      branch.setPositionKnown(!request.moved.readsOwn); // a leader answers here first
    }
    for (const notice of own?.login.notices ?? []) {
      link.send(notice, 0, notice.length);
    }
    link.send(readyIdle, 0, readyIdle.length);
  }

  /** The same for replication. */
  beginTunnel(link: ServerSideLink, request: Startup, proof: Proof | undefined): LinkOwner {
    const tunnel = new Tunnel(this, link, request, proof?.keys);
    if (!tunnel.over) {
      this.tunnels.add(tunnel);
    }
    return tunnel;
  }

  // --- moving

  /** Clients of another process go on here: those for which this gives true. */
  unload({ fds, clients }: Parcel, shards?: ShardedArrivals): boolean[] {
    const cluster = this.shared.config.upgrade?.systemIdentifier;
    const moved = (deserialize(clients) as (MovedClient | MovedShardedClient)[]).map((each) =>
      "prepared" in each
        ? { ...each, identity: each.cluster === cluster ? each.identity : undefined }
        : arrivingIn(cluster, each),
    );
    return fds.map((fd, at) => this.#adopt(fd, moved[at] as MovedClient | MovedShardedClient, shards));
  }

  #adopt(fd: number, moved: MovedClient | MovedShardedClient, shards: ShardedArrivals | undefined): boolean {
    const { database, user, identity, startup, readOnly } = moved;
    const before = this.#pools.get(`${database}\0${user}`);
    // The other process ends such a client as soon as it hears of the era.
    const isOfFormerEra =
      moved.cluster === this.shared.config.upgrade?.systemIdentifier && this.#hasNewEraSince(moved.term);
    if (
      isOfFormerEra ||
      before?.belongsTo(identity) === false ||
      ("prepared" in moved && shards === undefined)
    ) {
      closeSync(fd);
      return false;
    }
    const keys = before?.account.keys === undefined ? moved.keys : undefined;
    const pool = this.#pools.of(database, user, keys, undefined, identity);
    if ("prepared" in moved) {
      return shards?.adopt(fd, moved) ?? false;
    }
    const { transport } = this.shared.options;
    let arrived: Session | undefined;
    const adopted = transport.adopt(fd, (link) => {
      link.speaksFor(moved.peer);
      const id = this.#idOf(moved.processId);
      const settings = settingsOf(startup);
      const baseline = new Baseline(moved.baseline);
      const start = { host: this, link, pool, id, settings, baseline, readOnly, own: false };
      const session = new Session(start, () => {});
      this.#sessions.set(id, session);
      this.#cancelKeys.take(id, moved.cancelKey);
      this.#count();
      pool.account.clientComes();
      this.#pools.countClients(pool);
      unpack(session, pool, moved);
      arrived = session;
      return session;
    });
    if (moved.kept.length > 0) {
      transport.turn(() => arrived?.data(moved.kept, 0, moved.kept.length));
    }
    return adopted;
  }

  /** From now on clients leave for another process. */
  leaveBy(departures: Departures): void {
    this.#departures = departures;
  }

  leaves(session: Session): boolean {
    return this.#departures?.holds(session) ?? false;
  }

  /** What goes with a client to another process. */
  packUp(session: Session, peer: string): MovedClient {
    const cluster = this.shared.config.upgrade?.systemIdentifier;
    return { ...packUp(session, this.#cancelKeys.of(session.id), peer), cluster, term: this.#term };
  }

  hasCancelKey(key: string): boolean {
    return this.#cancelKeys.has(key);
  }

  cancelKeyOf({ id }: Session): string {
    return this.#cancelKeys.of(id);
  }

  /** That by which the process id names it, as a rule. */
  #idOf(processId: number): number {
    const id = (processId - aboveProcessIds) & ((1 << numberBits) - 1);
    return id === 0 || this.#sessions.has(id) ? this.newId() : id;
  }

  // --- numbers

  processId(id: number): number {
    return aboveProcessIds + ((this.shared.options.workerId << numberBits) | id);
  }

  branchOf(processId: number): Branch | undefined {
    const session = this.#sessions.get((processId - aboveProcessIds) & ((1 << numberBits) - 1));
    return session?.processId === processId ? session.branch : undefined;
  }

  newId(): number {
    do {
      this.#last = (this.#last + 1) & ((1 << numberBits) - 1);
    } while (this.#sessions.has(this.#last) || this.#last === 0);
    return this.#last;
  }

  #count(): void {
    this.shared.options.counters.set("clients", this.#sessions.size + this.#expected);
  }

  // --- cancelling

  /** BackendKeyData for a client: a process id (by default one that names worker and client), and a secret. */
  newCancelKey(id: number, minorVersion: number, processId = this.processId(id)): Buffer {
    return this.#cancelKeys.add(id, processId, minorVersion);
  }

  /** `forwarded`: by another worker that doesn't know it. */
  cancel(key: Uint8Array, done: () => void, forwarded = false): void {
    const id = this.#cancelKeys.find(key);
    if (id === undefined && !forwarded) {
      this.shared.options.forwardCancel(key, done);
      return;
    }
    const tunnel = [...this.tunnels].find((each) => each.id === id);
    if (tunnel !== undefined) {
      tunnel.cancel(done);
      return;
    }
    const session = id === undefined ? undefined : this.#sessions.get(id);
    if (session?.link.whole === undefined) {
      this.cancelSession(session, done);
    } else {
      session.link.whole.cancel(done);
    }
  }

  /** What it is doing, or waits for. */
  cancelSession(session: Session | undefined, done: () => void): void {
    const server = session?.branch.server;
    if (session !== undefined && server !== undefined) {
      server.cancels.takeBackNoMore(); // the client wants it to end, not to be made elsewhere
      this.cancelRequest(session.branch, server, done);
      return;
    }
    if (session?.phase.kind === "waiting") {
      session.branch.cancelWaiting(wireError("ERROR", "57014", "canceling statement due to user request"));
    }
    done();
  }

  /** What the server is doing for this session, if it does something. */
  cancelRequest(branch: Branch, server: Connection, done = (): void => {}): void {
    const { endpoint, login, cancels } = server;
    if (server.ledger.length === 0 || login.cancelKey === undefined) {
      done();
      return;
    }
    cancels.sent();
    this.sendCancel(endpoint, login.cancelKey, () => {
      branch.cancelDone(server);
      done();
    });
  }

  /** Closing alone would leave the statement running: PostgreSQL notices only when it has something to send. */
  cancelAndClose(server: Connection, reason: string): void {
    const { endpoint, login, ledger } = server;
    if (ledger.length > 0 && login.cancelKey !== undefined) {
      this.sendCancel(endpoint, login.cancelKey, () => {});
    }
    server.close(reason);
  }

  sendCancel(endpoint: Endpoint, key: Buffer, done: () => void): void {
    const bytes = cancelRequest(key);
    const link = this.shared.options.transport.connect(this.shared.wayTo(endpoint), {
      connected: () => link.send(bytes, 0, bytes.length),
      data() {},
      drained() {},
      closed: done,
    });
  }

  // --- for each of them

  nowMs(): number {
    return this.shared.nowMs();
  }

  reader(branch: Branch): Pool | undefined {
    return this.#pools.reader(branch);
  }

  get tracer(): Tracer | undefined {
    return this.shared.options.tracing?.tracer;
  }

  requestDone(ms: number): void {
    this.shared.tally.latency.add(ms);
  }

  clientVanished({ branch: { server } }: Session): void {
    if (server !== undefined && !server.ledger.onlyInternal && this.shared.config.limits.abandonedMs > 0) {
      this.cancelAndClose(server, "its client has vanished");
    }
  }

  clientGone(session: Session): void {
    const { id, branch } = session;
    if (!this.#sessions.delete(id)) {
      return;
    }
    session.requestOver();
    this.#count();
    this.#cancelKeys.forget(id);
    this.listeners.forget(branch);
    this.#pools.turns.leave(branch);
    branch.pool.account.clientLeaves();
    this.#pools.countClients(branch.pool);
  }

  tunnelGone(tunnel: Tunnel): void {
    this.tunnels.delete(tunnel);
    this.#cancelKeys.forget(tunnel.id);
  }

  // --- upkeep

  /** Before the pools get the view: no session goes on in an era that may lack what it has seen. */
  follow(view: View): void {
    const before = this.#term;
    this.#term = termOf(view) || before;
    for (const session of this.#hasNewEraSince(before) ? [...this.#sessions.values()] : []) {
      if (session.phase.kind !== "greeting") {
        session.fatal(newEra);
        session.closed(); // its link says so only later, and a request that waits must not run meanwhile
      }
    }
    for (const tunnel of [...this.tunnels]) {
      tunnel.endpointChanged(view.leader);
    }
  }

  sweep(): void {
    this.#sweep.run(this.nowMs());
    this.listeners.sweep(this.nowMs());
  }

  close(reason: string): void {
    for (const session of [...this.#sessions.values()]) {
      session.fatal(wireError("FATAL", "57P01", reason));
    }
    for (const tunnel of [...this.tunnels]) {
      tunnel.end(reason);
    }
    this.listeners.close();
  }
}
