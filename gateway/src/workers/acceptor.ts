/** Those who come to a worker, until it is known who they are: what logins need, and who gets in. */
import { readFileSync } from "node:fs";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { AdminSession } from "../admin/console.ts";
import { limitsFor } from "../backend/limits-for.ts";
import type { Pool } from "../backend/pool.ts";
import type { Counted } from "../budget/counters.ts";
import { hostOf, isIn, type Network, readAddress, readNetwork } from "../config/address.ts";
import type { Tls } from "../config/config-files.ts";
import { AccessRules, ownNetworks, type Refusal } from "../entry/access-rules.ts";
import { HostNames } from "../entry/host-names.ts";
import type { Visitor } from "../entry/lines.ts";
import { ServerRules } from "../entry/server-rules.ts";
import { feedSpecOf } from "../feed/login.ts";
import { UpgradeLogins } from "../imports/upgrade-logins.ts";
import { isRevokedSince, refusalOf, type UserEntry } from "../logins/access.ts";
import { CompanyLogins } from "../logins/company-logins.ts";
import { Directory } from "../logins/directory.ts";
import { type Arrival, type From, Login, type LoginHost, type Proof } from "../logins/login.ts";
import { type Startup, Startups } from "../logins/startup.ts";
import { askDefaults } from "../logins/trusted-defaults.ts";
import type { LinkOwner, ServerSideLink } from "../transport/transport.ts";
import { askLeaderOrFollowers, type Told } from "./ask-followers.ts";
import { ShardLogins } from "./shard-logins.ts";
import { SpareDescriptors } from "./spare-descriptors.ts";
import type { Worker } from "./worker.ts";

/** So many clients there may be. */
type Limit = { readonly of: Counted; readonly max: number };

/** What decides about logins, with the knowledge of one server. */
type Checks = {
  readonly rules: AccessRules;
  readonly serverRules: ServerRules;
  readonly directory: Pick<Directory, "find">;
};

const consoleCheckMs = 2_000;

export class Acceptor implements LoginHost {
  readonly startups = new Startups(false);
  readonly readOnlyStartups = new Startups(true);
  readonly companyLogins: CompanyLogins;
  readonly #worker: Worker;
  readonly #directory: Directory;
  readonly #upgradeLogins: UpgradeLogins;
  readonly #logins = new Set<Login>();
  readonly #consoles = new Set<AdminSession>();
  readonly #ownNetworks: ReturnType<typeof ownNetworks>;
  readonly #hostNames: HostNames;
  /** The others are for clients and servers. */
  readonly #descriptors = maxDescriptors() / 4;
  readonly #spare: SpareDescriptors;
  /** By follower; undefined: the leader. */
  readonly #checks = new Map<string | undefined, Checks>();
  /** By shard, for those other than home. */
  readonly #shardChecks = new Map<string, Checks>();
  #shardLogins: ShardLogins | undefined;
  #proxies: readonly Network[] = [];
  #hasHadCompanyLogins = false;

  constructor(worker: Worker) {
    this.#worker = worker;
    this.#spare = new SpareDescriptors(worker.shared, maxDescriptors());
    this.companyLogins = new CompanyLogins(worker.shared);
    this.#ownNetworks = ownNetworks(() => worker.nowMs());
    this.#hostNames = new HostNames(worker.options.transport);
    const { keepMs } = worker.config.authentication;
    this.#directory = new Directory(() => worker.pools.ofGateway(), keepMs);
    this.#upgradeLogins = new UpgradeLogins(() => worker.pools, keepMs);
    this.reconfigure();
  }

  reconfigure(): void {
    this.companyLogins.reconfigure();
    this.#hasHadCompanyLogins ||= this.#worker.config.logins !== undefined;
    this.#checks.clear();
    this.#shardChecks.clear();
    this.#shardLogins ??= this.#worker.shards && new ShardLogins(this.#worker.shards);
    this.#checksOf(undefined);
    this.#proxies = this.#worker.config.proxyFrom.map(readNetwork);
  }

  #checksOf(follower: string | undefined): Checks {
    const known = this.#checks.get(follower);
    if (known !== undefined) {
      return known;
    }
    const { keepMs } = this.#worker.config.authentication;
    const pool = () => this.#worker.pools.ofGateway(follower);
    const checks = this.#newChecks(
      pool,
      follower === undefined ? this.#directory : new Directory(pool, keepMs),
    );
    this.#checks.set(follower, checks);
    return checks;
  }

  #checksAt(shard: string, logins: ShardLogins): Checks {
    const checks =
      this.#shardChecks.get(shard) ??
      this.#newChecks(() => logins.poolAt(shard), {
        find: (user, database, done, withMethod = false) =>
          logins.find(shard, { user, database }, done, withMethod),
      });
    this.#shardChecks.set(shard, checks);
    return checks;
  }

  #newChecks(pool: () => Pool, directory: Checks["directory"]): Checks {
    const { access, authentication } = this.#worker.config;
    const options = {
      pool,
      keepMs: authentication.keepMs,
      own: this.#ownNetworks,
      hostNames: this.#hostNames,
    };
    return { rules: new AccessRules(access, options), serverRules: new ServerRules(options), directory };
  }

  /** Only for the console may a follower answer: it may not know of the last changes. */
  #ask<Found>(
    { database, replication }: Startup,
    ask: (checks: Checks, told: Told<Found>) => void,
    done: Told<Found>,
  ): void {
    const { config, shared } = this.#worker;
    const logins = this.#shardLogins;
    if (database === config.admin.database) {
      askLeaderOrFollowers(shared, (follower, told) => ask(this.#checksOf(follower), told), done);
    } else if (logins !== undefined && replication === undefined) {
      const checksOf = (shard: string | undefined): Checks =>
        shard === undefined ? this.#checksOf(undefined) : this.#checksAt(shard, logins);
      logins.ask<Found>(database, (shard, told) => ask(checksOf(shard), told), done);
    } else {
      ask(this.#checksOf(undefined), done);
    }
  }

  /** `readOnly`: on the port for reads. */
  accept(link: ServerSideLink, readOnly: boolean): Login {
    this.#makeRoom();
    const login = new Login(this, link, this.#worker.nowMs(), readOnly);
    this.#logins.add(login);
    this.#spare.check(login, link.fd ?? 0);
    return login;
  }

  /** No more are logging in than may be logged in. Who has taken longest has to go: clients are quick, strangers may not be. */
  #makeRoom(): void {
    const { limits, workers } = this.#worker.config;
    const max = Math.min(limits.clients, this.#descriptors / workers);
    for (const login of this.#logins) {
      if (this.#logins.size < max) {
        return;
      }
      login.timeOut();
      this.#logins.delete(login);
    }
  }

  /** Those who are logging in. */
  get size(): number {
    return [...this.#logins].filter(({ over }) => !over).length;
  }

  sweep(): void {
    this.#shardLogins?.sweep();
    const { loginTimeoutMs } = this.#worker.config.limits;
    for (const login of this.#logins) {
      if (!login.over && this.#worker.nowMs() - login.startedAtMs > loginTimeoutMs) {
        login.timeOut();
      }
      if (login.over) {
        this.#logins.delete(login);
      }
    }
    for (const session of this.#consoles) {
      if (session.over) {
        this.#consoles.delete(session);
      }
    }
  }

  /** Ends logins and consoles: a process that only relays can't serve them. */
  close(reason: string): void {
    for (const login of this.#logins) {
      if (!login.over) {
        login.timeOut();
      }
    }
    for (const session of this.#consoles) {
      session.end(reason);
    }
  }

  refuseLogins(reason: string): void {
    for (const login of this.#logins) {
      login.refuse(reason);
    }
  }

  // --- for each login

  divert(arrival: Arrival): boolean {
    return this.#worker.options.divert?.(arrival) ?? false;
  }

  isProxy(peer: string): boolean | undefined {
    if (this.#proxies.length === 0) {
      return false;
    }
    const address = readAddress(hostOf(peer));
    return address && this.#proxies.some((network) => isIn(address, network));
  }

  get mockSecret(): Buffer {
    return this.#worker.options.mockSecret;
  }

  tls(): Tls | undefined {
    return this.#worker.options.tls();
  }

  get tlsRequired(): boolean {
    return this.#worker.config.tls?.required ?? false;
  }

  get authentication(): "scram" | "trust" {
    return this.#worker.config.authentication.method;
  }

  findUser(request: Startup, from: From, done: Told<UserEntry>): void {
    this.#ask(request, (checks, told) => this.#findUser(checks, request, from, told), done);
  }

  #findUser({ directory, serverRules }: Checks, request: Startup, from: From, done: Told<UserEntry>): void {
    const { user, database } = request;
    const { upgrade, admin, logins } = this.#worker.config;
    const withMethod = logins !== undefined;
    // The console must open without the old cluster, too.
    const found: Told<UserEntry> = (entry, error) =>
      upgrade === undefined || error !== undefined || database === admin.database
        ? done(entry, error)
        : this.#upgradeLogins.correct(entry, user, database, done, withMethod);
    const find = () => directory.find(user, database, found, withMethod);
    if (!this.#worker.config.authentication.pgHba) {
      find();
      return;
    }
    serverRules.judge(this.#visitor(request, from), (refusal) => {
      if (refusal === undefined) {
        find();
      } else {
        done(undefined, refusal);
      }
    });
  }

  #visitor({ user, database, replication }: Startup, { peer, secure }: From): Visitor {
    // Whoever names the console's database gets the console, whatever else he asks for.
    const none = isPhysical(replication) && database !== this.#worker.config.admin.database;
    return { user, database: none ? undefined : database, host: hostOf(peer), secure };
  }

  refusal({ user, database, replication }: Startup, entry: UserEntry): WireError | undefined {
    const { admin } = this.#worker.config;
    const wantsNone = database === admin.database || isPhysical(replication);
    return refusalOf(entry, user, wantsNone ? undefined : database);
  }

  admit(request: Startup, from: From, done: (refusal: Refusal | undefined) => void): void {
    this.#ask(
      request,
      ({ rules }, told) => rules.judge(this.#visitor(request, from), (refusal) => told(undefined, refusal)),
      (_, byRule) => {
        const refusal = byRule ?? this.#roomFor(request);
        if (refusal !== undefined || this.authentication !== "trust" || request.replication !== undefined) {
          done(refusal);
          return;
        }
        askDefaults(this.#poolOf(request), (defaults) => {
          this.#followDefaults(request, defaults);
          done(this.#roomFor(request));
        });
      },
    );
  }

  #roomFor(request: Startup): WireError | undefined {
    const { config, options, shared } = this.#worker;
    const { user } = request;
    if (shared.draining) {
      return wireError("FATAL", "57P03", "the gateway is shutting down");
    }
    if (config.authentication.refuse.includes(user)) {
      const text = `role "${user}" is the cluster's own: it may not log in through the gateway`;
      return wireError("FATAL", "28000", text);
    }
    const full = this.#limits(request).find(({ of, max }) => options.counters.total(of) >= max);
    return full && this.#tooMany(full, request);
  }

  /** Many may have been admitted since a place was free: only who gets one is let in. */
  takePlace(request: Startup): WireError | undefined {
    if (request.replication !== undefined) {
      return undefined; // the server counts these
    }
    const { counters } = this.#worker.options;
    const taken: Counted[] = [];
    for (const limit of this.#limits(request)) {
      if (!counters.reserve(limit.of, counters.own(limit.of), limit.max)) {
        for (const each of taken) {
          counters.set(each, counters.own(each) - 1);
        }
        return this.#tooMany(limit, request);
      }
      taken.push(limit.of);
    }
    return undefined;
  }

  /** Those that count for this client. The console has none. */
  #limits({ user, database }: Startup): Limit[] {
    const { config } = this.#worker;
    if (database === config.admin.database) {
      return [];
    }
    const { clients, clientsOf } = limitsFor(config, database, user);
    const all: Limit = { of: "clients", max: config.limits.clients };
    return clientsOf < 0 ? [all] : [all, { of: clientsOf, max: clients }];
  }

  #tooMany({ of, max }: Limit, { user, database }: Startup): WireError {
    if (typeof of !== "number") {
      return wireError("FATAL", "53300", `the gateway already has ${max} clients`, {
        hint: "Raise limits.clients, or connect to another gateway.",
      });
    }
    const { database: ofDatabase, user: ofUser } = this.#worker.config.overrides[of] ?? {};
    const whose = ofUser === undefined ? `database "${database}"` : `user "${user}"`;
    const where = ofUser === undefined || ofDatabase === undefined ? "" : ` in database "${database}"`;
    return wireError("FATAL", "53300", `${whose} already has ${max} clients${where}`, {
      hint: "Raise clients in the gateway's overrides for this user or database.",
    });
  }

  cancel(key: Uint8Array, done: () => void): void {
    this.#worker.clients.cancel(key, done);
  }

  loginFailed(reason: string, peer: string, told?: Buffer, user = ""): void {
    const { shared, pools } = this.#worker;
    shared.tally.loginFailed();
    if (told !== undefined) {
      pools.queries.outcomes.refused(told, user, peer);
    }
    shared.log("info", "a login failed", { peer, reason });
  }

  loggedIn(link: ServerSideLink, request: Startup, proof: Proof | undefined): LinkOwner {
    const { shared, clients, config, shards } = this.#worker;
    shared.tally.connected();
    if (config.logClients) {
      shared.log("info", "a client logged in", {
        peer: link.peer,
        user: request.user,
        database: request.database,
      });
    }
    if (request.database === config.admin.database) {
      const session = new AdminSession(this.#worker, link, request);
      this.#consoles.add(session);
      if (proof !== undefined) {
        this.#watchConsole(session, request, proof.entry);
      }
      return session;
    }
    this.#worker.pools.queries.outcomes.succeeded("login");
    if (proof !== undefined && !proof.entry.hasOtherOids) {
      this.#followDefaults(request, proof.entry.defaults);
    }
    if (request.replication !== undefined) {
      const spec = shards && feedSpecOf(request);
      return spec === undefined
        ? clients.beginTunnel(link, request, proof)
        : (shards ?? clients).begin(link, spec, proof);
    }
    return (shards ?? clients).begin(link, request, proof);
  }

  /** Settings of the role or the database, or its login triggers, may have changed past this worker. */
  #followDefaults(request: Startup, defaults: string | undefined): void {
    if (this.#poolOf(request)?.account.takeDefaults(defaults)) {
      for (const each of this.#worker.allPools) {
        each.defaultsChanged(request);
      }
    }
  }

  #poolOf({ database, user }: Startup): Pool | undefined {
    return this.#worker.pools.get(`${database}\0${user}`);
  }

  /** The servers end a revoked role's sessions, but a console has no server. */
  #watchConsole(session: AdminSession, request: Startup, atLogin: UserEntry): void {
    const { user, database } = request;
    const { shared } = this.#worker;
    const judge: Told<UserEntry> = (entry, error) => {
      if (error === undefined && isRevokedSince(atLogin, entry)) {
        session.end(`terminating connection because the company login of role "${user}" was revoked`);
      } else {
        this.#watchConsole(session, request, atLogin);
      }
    };
    shared.later(consoleCheckMs, () => {
      if (session.over) {
        return;
      }
      // The question would keep a cluster from being suspended, or wake it, so it is asked only where it can matter.
      const withMethod = atLogin.method !== undefined;
      if (!withMethod && (!this.#hasHadCompanyLogins || shared.options.leaders.view.leader === undefined)) {
        this.#watchConsole(session, request, atLogin);
        return;
      }
      this.#ask(request, ({ directory }, told) => directory.find(user, database, told, withMethod), judge);
    });
  }
}

/** As many descriptors as the process may have, with all its workers. */
export function maxDescriptors(): number {
  try {
    const [, max] = /^Max open files +(\d+)/m.exec(readFileSync("/proc/self/limits", "utf8")) ?? [];
    return Number(max ?? Number.POSITIVE_INFINITY);
  } catch {
    return Number.POSITIVE_INFINITY; // not Linux
  }
}

const isPhysical = (replication: string | undefined): boolean => (replication ?? "database") !== "database";
