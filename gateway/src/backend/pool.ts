/**
 * The server connections of one (database, user) and the clients that wait for one. First come, first served; a
 * connection that becomes free goes straight to the client that has waited longest.
 */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { type Endpoint, sameEndpoint } from "../route/endpoint.ts";
import type { View } from "../route/leader-source.ts";
import { Account, replaced } from "./account.ts";
import { Asker } from "./asker.ts";
import { Connection } from "./connection.ts";
import { secretFor } from "./delegation.ts";
import { Gate } from "./gate.ts";
import { Handover } from "./handover.ts";
import type { ConnectionOwner } from "./holder.ts";
import { whileHolding } from "./holding.ts";
import { inquire } from "./inquiry.ts";
import { Known } from "./known.ts";
import { lookAround } from "./look-around.ts";
import { losesServer, secondLoss } from "./losses.ts";
import { PoolConnections } from "./pool-connections.ts";
import type { PoolHost, PoolLimits, PoolStart } from "./pool-host.ts";
import { forsakenMs, lastWordsMs, lockedOutWaitMs, lonelyMs, retryMs } from "./pool-times.ts";
import { Queues } from "./queues.ts";
import type { Finding, LostRequests } from "./receipts.ts";
import { hopelessLogin, poolStartup, refusesParameter, ServerLogin } from "./server-login.ts";
import { noSettings, type Settings } from "./settings.ts";
import { Target } from "./target.ts";
import { waitedTooLong } from "./waited-too-long.ts";
import type { Place, Waiter } from "./waiters.ts";

const wantedNew = "a session needs its own connection";

export class Pool implements ConnectionOwner {
  readonly host: PoolHost;
  readonly node: string | undefined;
  readonly account: Account;
  readonly known = new Known();
  readonly #connections = new PoolConnections();
  readonly #queues = new Queues();
  readonly #asker = new Asker(this.#connections, this.#queues);
  readonly #handover: Handover;
  readonly gate = new Gate();
  #target = new Target(undefined);
  #limits: PoolLimits;
  #usedAtMs: number;

  constructor({ host, database, user, keys, limits, node, identity }: PoolStart) {
    this.host = host;
    this.node = node;
    this.account = new Account(database, user, keys, identity);
    this.#limits = limits;
    this.#usedAtMs = host.nowMs();
    this.#handover = new Handover(this.#queues, {
      nowMs: () => host.nowMs(),
      logsClients: () => host.logsClients === true,
      release: (server) => this.release(server),
      waitAgain: (place) => {
        this.#queues.addFirst(place);
        this.serve();
      },
      needsOther: (place, server) => {
        this.#queues.addForLogin(place);
        this.#connections.rest(server);
        this.openMore();
      },
      givesUp: (place, server) => this.#givesUp(place, server),
    });
  }

  // --- whose it is

  belongsTo(identity: string | undefined): boolean {
    return !this.gate.over && this.account.has(identity);
  }

  end(why = replaced): void {
    this.gate.end();
    this.reconnect();
    this.#queues.refuseAll(why);
  }

  /** It has not been used for a while. */
  get forsaken(): boolean {
    if (this.servers.size > 0 || this.waitingCount > 0) {
      this.#usedAtMs = this.host.nowMs();
    }
    if (this.gate.over) {
      return this.servers.size === 0;
    }
    return this.account.clients === 0 && this.host.nowMs() - this.#usedAtMs > forsakenMs;
  }

  get limits(): PoolLimits {
    return this.#limits;
  }

  limit(limits: PoolLimits): void {
    this.#limits = limits;
    this.openMore();
  }

  /** While the gateway keeps a connection for itself, the pool may have one more. */
  widen(isWide: boolean, purpose: "probes" | "listeners" = "probes"): void {
    this.#connections.widen(isWide, purpose);
  }

  get #room(): number {
    return this.#limits.size + this.#connections.beyondSize - this.servers.size;
  }

  // --- waiters

  /** A connection for this client at once, or undefined: then `granted` or `refused` comes later. */
  acquire(client: Waiter): Connection | undefined {
    this.account.noteUse();
    if (this.gate.over) {
      this.host.later(0, () => this.#queues.refuseAll(replaced));
    }
    if (this.gate.open && this.idle.length > 0 && this.#queues.countForAny === 0 && !client.own) {
      const server = this.#connections.takeFor(client);
      if (this.#handover.fits(server, client)) {
        this.#handover.attach(server, client);
        return server;
      }
      this.#handover.begin(server, { client, sinceMs: this.host.nowMs() });
      return undefined;
    }
    this.#queues.add({ client, sinceMs: this.host.nowMs() });
    this.openMore();
    return undefined;
  }

  /** A client that waits has gone. */
  forget(client: Waiter): void {
    this.#queues.remove(client);
  }

  get waitingCount(): number {
    return this.#queues.count;
  }

  /** The waiters that may have a connection now. */
  get admittedCount(): number {
    return this.gate.open ? this.#queues.count : this.#queues.underWay(this.gate.passesSinceMs).length;
  }

  #nextUnderWay(): Place | undefined {
    return this.#queues.nextUnderWay(this.gate.passesSinceMs);
  }

  longestWaitMs(nowMs: number): number {
    return this.#queues.longestWaitMs(nowMs);
  }

  // --- its connections

  get servers(): ReadonlySet<Connection> {
    return this.#connections.all;
  }

  get idle(): readonly Connection[] {
    return this.#connections.idle;
  }

  /** A connection whose session is clean is free again. */
  release(server: Connection): void {
    const now = this.host.nowMs();
    server.free(now);
    if (server.phase === "closed") {
      return;
    }
    const unwanted = this.#whyUnwanted(server);
    const usedUp = unwanted === undefined ? this.#whyUsedUp(server, now) : undefined;
    if (unwanted !== undefined || usedUp !== undefined) {
      this.#endServer(server, (unwanted ?? usedUp) as string);
      if (usedUp !== undefined) {
        this.openMore();
      }
      return;
    }
    const next = this.gate.open ? this.#queues.nextFor(server) : this.#nextUnderWay();
    if (next !== undefined) {
      this.#handover.begin(server, next);
    } else {
      this.#connections.rest(server);
    }
    if (this.#queues.countForNew > 0 && !server.state.takesStartup) {
      this.openMore();
    }
  }

  /** Nothing takes its place. */
  #whyUnwanted({ endpoint, isLost }: Connection): string | undefined {
    if (isLost) {
      return "it was lost";
    }
    if (this.gate.over) {
      return "its role or database has been replaced";
    }
    if (this.gate.paused && this.admittedCount === 0) {
      return "the database is paused";
    }
    if (!sameEndpoint(endpoint, this.endpoint)) {
      return "another node leads now";
    }
    return this.#connections.takeShed() ? "other gateways need the node's connections" : undefined;
  }

  /** Another one may take its place. */
  #whyUsedUp(server: Connection, nowMs: number): string | undefined {
    const { usage } = server;
    const { serverLifetimeMs } = this.#limits;
    const tooMany = this.#room < 0 && !this.#queues.overdue(nowMs);
    const isOld = nowMs - usage.connectedAtMs > serverLifetimeMs && this.#refusal === undefined;
    if (tooMany || isOld || usage.isExpired) {
      return "lifetime over";
    }
    const makesRoom = usage.turns > 0 && this.#lacksNew() && this.#queues.newIsFirst(nowMs);
    return makesRoom && !this.#queues.servesForNew(server) ? wantedNew : undefined;
  }

  /** The role's password has changed, and nobody has logged in since. So open connections can't be replaced. */
  get #refusal(): WireError | undefined {
    return this.#target.refusalOf(this.account.keys);
  }

  /** More want a new connection than there are on their way, and there is no place for another one. */
  #lacksNew(): boolean {
    return this.#queues.countForNew > this.#connections.connecting && this.#room <= 0;
  }

  openMore(): void {
    const { host, endpoint } = this;
    if (this.waitingCount > 0) {
      host.wake?.();
    }
    if (this.admittedCount === 0 || endpoint === undefined || this.#target.retryAtMs > host.nowMs()) {
      return;
    }
    const mayTry = this.servers.size === 0 || !this.#target.justRefused(this.account.keys, host.nowMs());
    const used = this.#lacksNew() && this.#refusal === undefined ? this.idle[0] : undefined;
    if (used !== undefined) {
      this.#endServer(used, wantedNew);
    }
    while (
      mayTry &&
      this.#connections.connecting < this.admittedCount &&
      (this.#room > 0 || (this.#connections.connecting === 0 && this.#queues.overdue(host.nowMs()))) &&
      host.mayConnect(this, endpoint.node)
    ) {
      const { keys } = this.account;
      const role = this.node !== undefined ? "follower" : endpoint.term > 0 ? "leader" : "any";
      const login = new ServerLogin(keys, role, secretFor(keys, host, endpoint), endpoint.refusal);
      const server = new Connection(host.nextServerId(), this, login, endpoint, host.nowMs());
      server.state.started(this.#nextLogin());
      this.#connections.add(server);
      server.begins(host.connect(server));
    }
    this.#asker.askIfNeeded(host);
  }

  /** The startup parameters of the next connection. It needs none if its server takes them later. */
  #nextLogin(): Settings {
    if (this.known.traits.takesStartup !== false) {
      return noSettings;
    }
    const coming = [...this.servers].filter(
      ({ phase, ledger, usage }) => phase === "login" || (usage.turns === 0 && ledger.length > 0),
    );
    return this.#queues.nextLogin(coming.map(({ state }) => state.startup));
  }

  /** Closes all idle connections, and makes the others end with their transaction (RECONNECT). */
  reconnect(): void {
    this.#endAll(this.idle, "reconnect");
    for (const server of this.servers) {
      server.usage.expire();
    }
    this.openMore();
  }

  /** How many connections there is use for now. */
  get wants(): number {
    const busy = this.servers.size - this.idle.length - this.#connections.connecting;
    return Math.min(this.#limits.size + this.#connections.beyondSize, busy + this.waitingCount);
  }

  /** Ends one idle connection to make room for another pool's. */
  giveUpIdle(): boolean {
    const server = this.idle[0];
    if (server === undefined) {
      return false;
    }
    this.#endServer(server, "room for another pool");
    return true;
  }

  /** More is open than may be: idle ones end now, others when they are let go. */
  giveUp(count: number): void {
    let left = count;
    while (left > 0 && this.giveUpIdle()) {
      left--;
    }
    this.#connections.shed(left);
  }

  #endServer(server: Connection, reason: string): void {
    this.#connections.remove(server);
    if (server.plain) {
      server.end();
    } else {
      server.close(reason);
    }
  }

  #endAll(servers: Iterable<Connection>, reason: string): void {
    for (const server of [...servers]) {
      this.#endServer(server, reason);
    }
  }

  close(reason: string): void {
    this.#endAll(this.servers, reason);
  }

  // --- for its connections

  startup({ login, state }: Connection): Buffer {
    return poolStartup(this.host, this.account, this.endpoint, login.keys, state.startup);
  }

  clientOf(processId: number): number {
    return this.host.processes.get(processId)?.usage.last?.processId ?? 0;
  }

  serverReady(server: Connection): void {
    if (!server.reader) {
      this.host.processes.set(server.processId, server);
    }
    this.#connections.connected();
    this.#target.reached();
    lookAround(server, this, (found) => {
      if (found === undefined) {
        this.#queues.refuseIf((place) => this.#givesUp(place, server), secondLoss);
        return;
      }
      this.known.found(found);
      if (!this.belongsTo(found.identity)) {
        this.end();
      }
      this.account.learn(found.identity, found.defaults);
      server.usage.noteDigestOfDefaults(found.defaults);
      if (found.takesStartup) {
        server.state.mayTakeStartup(server.login.defaults);
      }
      if (found.isImport || found.guide !== undefined) {
        this.host.imports.found(this, found.guide);
      }
      this.release(server);
    });
  }

  /** A query of our own was lost with this server. Planned changes of the leader don't count. */
  #givesUp(place: Place, server: Connection): boolean {
    const counts = !server.reader && !sameEndpoint(server.endpoint, this.gate.handedOver);
    return counts && losesServer(place, server, this.host.nowMs());
  }

  serverFailed(server: Connection, error: WireError, raw: Buffer | undefined): void {
    this.#connections.connected();
    this.#connections.remove(server);
    const { startup } = server.state;
    if (startup.values.size > 0 && refusesParameter.test(error.code)) {
      this.#queues.refuseIf(({ client }) => client.startup.forLogin.same(startup), error, raw);
      this.openMore();
      return;
    }
    if (hopelessLogin.test(error.code)) {
      const old =
        server.endpoint.foreign && this.host.imports.explainRefusedLogin(error, server, this.account.user);
      const isPassword = error.code === "28P01" && this.node === undefined;
      if (isPassword) {
        this.#target.refuses(server.login.keys, old ?? error, this.host.nowMs());
      }
      if (isPassword && (this.servers.size > 0 || this.#refusal === undefined)) {
        this.openMore(); // waiters share the connections that are open, or newer keys have come
      } else {
        this.#queues.refuseAll(old ?? error, old === undefined ? raw : undefined);
      }
      return;
    }
    this.#tryLater(error);
  }

  /** It can't serve this database yet. That is how clients are held while the shards change their release. */
  serverRefuses(server: Connection, error: WireError): void {
    this.#tryLater(error);
    this.#endServer(server, error.message);
  }

  #tryLater(error: WireError): void {
    this.#target.failed(error, this.host.nowMs() + retryMs);
    if (this.node !== undefined) {
      this.#queues.refuseAll(error);
    }
    this.host.later(retryMs + 1, () => this.openMore());
  }

  serverClosed(server: Connection, reason: string): void {
    const wasIdle = this.#connections.remove(server);
    if (server.holder === undefined && wasIdle) {
      const { database, user } = this.account;
      this.host.log("info", "an idle server connection was closed", { database, user, reason });
    }
    this.openMore();
  }

  inquire(lost: LostRequests, done: (finding: Finding) => void): void {
    inquire(this, lost, done);
  }

  serverAnswered(): void {
    this.host.serverAnswered();
  }

  serverGone(server: Connection): void {
    this.host.disconnected(server);
  }

  dismiss(server: Connection, reason: string): void {
    this.#endServer(server, reason);
    this.openMore();
  }

  // --- where they go

  get target(): Target {
    return this.#target;
  }

  get endpoint(): Endpoint | undefined {
    return this.#target.endpoint;
  }

  /** What the sidecars say now. */
  follow(view: View): void {
    if (this.node !== undefined) {
      this.#goTo(view.followers.find((each) => each.node === this.node));
      if (this.endpoint === undefined) {
        this.#queues.refuseAll(wireError("ERROR", "57P03", "the follower is gone"));
      }
      return;
    }
    this.#goTo(view.leader);
    this.#target.noteApplied(view.commitLsn ?? 0n);
    if (this.gate.holding === view.holding) {
      return;
    }
    if (view.holding) {
      this.gate.holdFrom(this.endpoint);
      whileHolding(this);
    } else {
      this.gate.holdNoMore(this.endpoint);
      this.serve();
    }
  }

  /** Another node leads, or another term, or none: no byte goes to the old one any more. */
  #goTo(endpoint: Endpoint | undefined): void {
    if (sameEndpoint(endpoint, this.endpoint)) {
      return;
    }
    this.#target = new Target(endpoint);
    for (const server of [...this.servers]) {
      if (sameEndpoint(server.endpoint, endpoint)) {
        continue;
      }
      if (this.idle.includes(server)) {
        this.#endServer(server, "another node leads now");
      } else if (server.phase === "ready" && server.ledger.length > 0) {
        this.#retire(server);
      } else {
        server.close("another node leads now");
      }
    }
    this.openMore();
  }

  /** What it was asked may be answered yet; nothing more is sent to it. */
  #retire(server: Connection): void {
    server.retire();
    this.#connections.remove(server);
    this.host.later(lastWordsMs, () => server.lose("another node leads now"));
  }

  // --- upkeep

  /** Idle connections end now, others as soon as their clients return them. */
  pause(): void {
    this.gate.pause();
    this.#endAll(this.idle, "the database is paused");
    for (const server of [...this.servers]) {
      server.holder?.yieldServer();
    }
  }

  resume(): void {
    this.gate.resume();
    this.serve();
  }

  serve(): void {
    while (this.idle.length > 0) {
      const next = this.gate.open ? this.#queues.nextForAny() : this.#nextUnderWay();
      if (next === undefined) {
        break;
      }
      this.#handover.begin(this.#connections.takeLast() as Connection, next);
    }
    this.openMore();
  }

  /**
   * Called a few times a second: ends waits and idle times that are over. `lonely`: no client is left that could come
   * back.
   */
  sweep(lonely = false): void {
    const now = this.host.nowMs();
    const { serverIdleMs, serverLifetimeMs, waitMs } = this.#limits;
    const idleMs = lonely ? Math.min(lonelyMs, serverIdleMs) : serverIdleMs;
    const maxWaitMs = this.node === undefined ? waitMs : this.host.readWaitMs;
    const refusal = lonely || !this.gate.open ? undefined : this.#refusal;
    if (refusal === undefined) {
      this.#queues.refuseSince(now - maxWaitMs, () => waitedTooLong(waitMs, this.gate, this.#target));
      this.#endAll(this.#connections.idleSince(now - idleMs, now - serverLifetimeMs), "idle");
    } else {
      this.#queues.refuseSince(now - Math.min(waitMs, lockedOutWaitMs), () => refusal);
    }
    if (this.gate.paused) {
      this.pause();
    }
    if (this.waitingCount > 0) {
      this.openMore();
    }
  }
}
