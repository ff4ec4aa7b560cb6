/** A tenant while this gateway uses it: a worker of its own without a port, a watch of its sidecars, and leases. */
import { isDeepStrictEqual } from "node:util";
import { type Tenant, tenantSecret } from "@quorate/config/fleet-map.ts";
import { type Access, connectSidecar } from "@quorate/proto";
import { wireError } from "@quorate/wire/errors.ts";
import { answerCommand } from "../admin/commands.ts";
import { maxGrowth } from "../backend/memory-estimate.ts";
import { Counters } from "../budget/counters.ts";
import type { Config, FleetConfig } from "../config/config.ts";
import { type Login, mockSecretOf } from "../logins/login.ts";
import { budgetOf, gatewayName } from "../route/clusters.ts";
import type { Answerer } from "../route/leader-source.ts";
import { SidecarWatch, usualManner } from "../route/sidecar-watch.ts";
import { keepWithin } from "../workers/memory.ts";
import { Worker } from "../workers/worker.ts";
import { advanceMs } from "./advances.ts";
import { hasPlace, isScarce, type Places } from "./destination.ts";
import { type Meter, meteredTransport } from "./metered-link.ts";
import { type Rounds, Share } from "./shares.ts";
import { WatchLevel } from "./watch-level.ts";

export type TenantHost = {
  /** The worker of the fleet's own cluster, which has the ports. */
  readonly home: Worker;
  readonly settings: FleetConfig;
  readonly rounds: Rounds;
  readonly open: { readonly size: number };
  readonly capacity: { readonly servers: number };
  /** Of all tenants: server connections, sidecars that may be watched, and connections ended for their memory. */
  readonly totals: { servers: number; sidecars: number; tooHeavy: number };
  readonly key: string;
  readonly credentials: Access["credentials"];
};

/** Sidecars report changes at once. Positions and signs of life may be rare. */
const pace = { intervalMs: 5_000, idleMs: 30_000, silenceMs: 8_000, pauseMs: 1_000, routesOnly: true };
/** No startup packet can name it, so a tenant's roles get no console. */
const noConsole = { database: "\0", users: [], viewers: [] };

export class OpenTenant {
  readonly worker: Worker;
  readonly meter: Meter;
  readonly #host: TenantHost;
  readonly #leaders: SidecarWatch;
  readonly #budget: ReturnType<typeof budgetOf>;
  readonly #logins = new Set<Login>();
  readonly #openedAtMs: number;
  readonly #watchLevel = new WatchLevel();
  #watches: "all" | "leader" | "none" = "all";
  #servers = 0;
  #unweighedBytes = 0;
  /** Since the last sweep it may have done something. */
  #stirs = true;
  #entry: Tenant;
  /** When it last had an authenticated client. */
  #usedAtMs = Number.NEGATIVE_INFINITY;

  constructor(host: TenantHost, entry: Tenant) {
    this.#host = host;
    this.#entry = entry;
    this.#openedAtMs = host.home.nowMs();
    host.totals.sidecars += entry.nodes.length;
    const { shared } = host.home;
    // A worker closes its tracer, and a tenant's clients must not fill the fleet's collector.
    const { tracing: _, ...options } = host.home.options;
    const config = this.#config();
    const log = options.log.child({ tenant: entry.name });
    const token = () => tenantSecret(host.key, entry, "token");
    // With the name, another tenant's sidecar refuses: a stale map may lead to one.
    const access = {
      cluster: entry.name,
      reconnectMs: 2_000,
      ...(config.sidecarTls === undefined && { token }),
      get credentials() {
        return host.credentials;
      },
    };
    const manner = { ...usualManner, ...pace, connect: (address: string) => connectSidecar(address, access) };
    // A tenant's sidecars reach only that tenant's worker.
    const answerer: Answerer = {
      name: gatewayName(config),
      answer: (words) =>
        new Promise((resolve) => options.transport.turn(() => resolve(answerCommand(this.worker, words)))),
    };
    this.#leaders = new SidecarWatch(
      entry.nodes,
      `gateway-${process.pid}`,
      undefined,
      manner,
      false,
      answerer,
    );
    const changed = () => options.transport.turn(() => this.worker.limitsChanged());
    this.#budget = budgetOf(config, this.#leaders, log, changed, true);
    this.meter = {
      share: new Share(host.rounds, () => this.#entry.limits?.weight ?? 1),
      onBug: (error) => log.error({ error }, "a bug in a session: its connection was closed"),
      received: (bytes) => {
        this.#unweighedBytes += bytes;
        this.#stirs = true;
      },
      servers: (change) => {
        this.#servers += change;
        host.totals.servers += change;
      },
    };
    this.worker = new Worker({
      ...options,
      config,
      log,
      tenant: {
        tally: shared.tally,
        watchAll: () => {
          this.#watchLevel.needsAll();
          this.#watchAll();
        },
        mayConnect: () => hasPlace(this.#servers, this.#allServers, host.open.size),
      },
      transport: meteredTransport(options.transport, this.meter),
      leaders: this.#leaders,
      limits: this.#budget.limits,
      wantMore: this.#budget.wantMore,
      counters: new Counters(Counters.bufferFor(1), 0),
      ownPassword: () => tenantSecret(host.key, entry, "gateway"),
      mockSecret: mockSecretOf(token()),
      forwardCancel: (_, done) => done(),
    });
  }

  #config(): Config {
    const { home, settings } = this.#host;
    const total = this.#entry.limits?.servers ?? settings.servers;
    return { ...home.config, home: undefined, admin: noConsole, pool: { ...home.config.pool, total } };
  }

  get entry(): Tenant {
    return this.#entry;
  }

  get clients(): number {
    return this.worker.clients.size + this.worker.clients.tunnels.size;
  }

  /** Its entry or the gateway's configuration has changed. */
  follow(entry: Tenant): void {
    if (this.#watches === "none") {
      return;
    }
    if (!isDeepStrictEqual(entry.nodes, this.#entry.nodes)) {
      this.#host.totals.sidecars += entry.nodes.length - this.#entry.nodes.length;
      this.#watches = "all";
      this.#leaders.follow(entry.nodes);
    }
    this.#entry = entry;
    const config = this.#config();
    this.worker.reconfigure(config);
    this.#budget.reconfigure(config);
  }

  expect(login: Login): void {
    this.#logins.add(login);
    this.#stirs = true;
  }

  used(nowMs: number): void {
    this.#usedAtMs = nowMs;
  }

  #isInUse(nowMs: number): boolean {
    return this.clients > 0 || nowMs - this.#usedAtMs < this.#host.settings.idleMs;
  }

  /** Nothing can be woken, and no login could repay an advance. */
  get isAway(): boolean {
    return this.#leaders.hasLostAll;
  }

  /** A login would wake it, or keep it open for nobody else. */
  needsAdvance(nowMs: number): boolean {
    if (this.isAway) {
      return false;
    }
    const { leader, suspended } = this.#leaders.view;
    return !this.#isInUse(nowMs) || suspended === true || (leader === undefined && this.clients === 0);
  }

  get #allServers(): Places {
    return { used: this.#host.totals.servers, max: this.#host.capacity.servers };
  }

  #watchAll(): void {
    if (this.#watches === "leader") {
      this.#watches = "all";
      this.worker.options.transport.began();
      this.#leaders.follow(this.#entry.nodes);
    }
  }

  #chooseWatches(): void {
    if (this.#watchLevel.watchesAll) {
      this.#watchAll();
    } else if (this.#watches === "all" && !this.#leaders.view.holding) {
      const leader = this.#entry.nodes.find((each) => this.#leaders.hearsLeaderAt(each));
      if (leader !== undefined) {
        this.#watches = "leader";
        this.#leaders.follow([leader]);
        this.worker.pools.ofGateway().giveUpIdle(); // only a further login needs it
      }
    }
  }

  #isBusy(): boolean {
    for (const { waitingCount, servers, idle } of this.worker.pools.values()) {
      if (waitingCount > 0 || servers.size > idle.length) {
        return true;
      }
    }
    return this.worker.clients.tunnels.size > 0;
  }

  /** While the gateway lacks places, idle connections end. Busy ones end too, if the tenant has more than most. */
  #yieldServers(): void {
    const all = this.#allServers;
    for (const pool of isScarce(all) ? this.worker.pools.values() : []) {
      if (!pool.giveUpIdle() && pool.servers.size > Math.max(1, all.max / this.#host.open.size)) {
        pool.giveUp(1);
      }
    }
  }

  #estimateMemory(): void {
    const { settings, totals } = this.#host;
    if (this.#unweighedBytes * maxGrowth >= settings.memoryBytes) {
      this.#unweighedBytes = 0;
      const reason = `this tenant's connections need more than ${settings.memoryBytes} bytes of the gateway's memory`;
      const hint =
        "Prepare fewer statements, send shorter ones, read all answers, or have fleet.memoryBytes raised.";
      const error = wireError("FATAL", "53200", reason, { hint });
      totals.tooHeavy += keepWithin(this.worker, settings.memoryBytes, error);
    }
  }

  /** False: it can be closed. */
  sweep(nowMs: number): boolean {
    this.#stirs = (this.#stirs || this.#watchLevel.sweepsAtRest) && this.#isBusy();
    this.#watchLevel.swept(this.#stirs, this.#leaders.view.leader !== undefined);
    this.#chooseWatches();
    this.#estimateMemory();
    if (!this.#stirs && !this.#watchLevel.sweepsAtRest) {
      return this.clients > 0 || this.#isWanted(nowMs);
    }
    this.worker.sweep();
    this.#budget.tick();
    this.#yieldServers();
    return this.#isWanted(nowMs);
  }

  #isWanted(nowMs: number): boolean {
    for (const login of this.#logins) {
      if (login.over) {
        this.#logins.delete(login);
      }
    }
    if (this.clients > 0) {
      this.used(nowMs);
    }
    const isNew = nowMs - this.#openedAtMs < Math.min(advanceMs, this.#host.settings.idleMs);
    return isNew || this.#logins.size > 0 || this.#isInUse(nowMs);
  }

  async close(reason: string): Promise<void> {
    this.#host.totals.sidecars -= this.#entry.nodes.length;
    this.worker.options.transport.turn(() => {
      for (const login of this.#logins) {
        login.refuse(reason);
      }
      this.worker.clients.close(reason);
    });
    this.worker.close();
    await this.letGo();
  }

  /** Ends its leases and its watch. */
  async letGo(): Promise<void> {
    this.#watches = "none";
    await this.#budget.close();
    this.#leaders.close();
  }
}
