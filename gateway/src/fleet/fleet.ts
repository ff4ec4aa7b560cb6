/** The tenants of a gateway: opened at their first login, closed when idle or gone from the map (docs/internals/decisions.md#0028-a-worker-for-each-tenant). */
import { readTlsFiles } from "@quorate/common";
import type { Tenant } from "@quorate/config/fleet-map.ts";
import { type Access, clientCredentials, fixedCredentials } from "@quorate/proto";
import { MapFollower } from "@quorate/proto/tables/fleet-follower.ts";
import { Job } from "../backend/job.ts";
import type { Clients } from "../cluster/clients.ts";
import { type Parcel, type Pass, refuseParcel } from "../cluster/departures.ts";
import type { FleetConfig } from "../config/config.ts";
import type { ConfigFiles } from "../config/config-files.ts";
import { maxDescriptors } from "../workers/acceptor.ts";
import type { Worker } from "../workers/worker.ts";
import { capacityOf } from "./destination.ts";
import { OpenTenant, type TenantHost } from "./open-tenant.ts";
import { PendingLogins } from "./pending-logins.ts";
import { Rounds } from "./shares.ts";

const sweepEveryMs = 250;
/** A sweep is done in parts, so that no client waits for all of it. */
const slices = 10;
/** How long a login with an unknown name waits for the map. */
const catchUpMs = 3_000;
const answerMs = 10_000;
const stopping = "the gateway is shutting down";

export class Fleet implements TenantHost {
  readonly home: Worker;
  readonly follower: MapFollower;
  readonly rounds: Rounds;
  readonly pendingLogins = new PendingLogins(this);
  readonly #open = new Map<string, OpenTenant>();
  readonly #slices = Array.from({ length: slices }, () => new Set<OpenTenant>());
  readonly #descriptors = maxDescriptors();
  readonly totals = { servers: 0, sidecars: 0, tooHeavy: 0 };
  #opened = 0;
  #sweeps = 0;
  #isFrozen = false;
  #secrets: Pick<TenantHost, "key" | "credentials">;
  #sweeper: NodeJS.Timeout | undefined;

  constructor(home: Worker, files: ConfigFiles) {
    const { transport, log } = home.options;
    this.home = home;
    this.#secrets = this.#readSecrets(files);
    this.rounds = new Rounds({
      nowMs: () => performance.now(),
      soon(action) {
        transport.began();
        setImmediate(() => transport.turn(action));
      },
    });
    this.follower = new MapFollower({
      file: this.settings.mapFile,
      ask: (sql) => this.#ask(sql),
      changed: (names) => this.#follow(names),
      log,
    });
  }

  async start(): Promise<void> {
    await this.follower.start();
    const { transport } = this.home.options;
    this.#sweeper = setInterval(() => transport.turn(() => this.#sweep()), sweepEveryMs / slices).unref();
  }

  /** One TLS context serves all tenants. */
  #readSecrets({ fleetKey }: ConfigFiles): Pick<TenantHost, "key" | "credentials"> {
    const tls = this.home.config.sidecarTls;
    const credentials = tls === undefined ? clientCredentials(tls) : fixedCredentials(readTlsFiles(tls));
    return { key: fleetKey as string, credentials };
  }

  get key(): string {
    return this.#secrets.key;
  }

  get credentials(): Access["credentials"] {
    return this.#secrets.credentials;
  }

  get settings(): FleetConfig {
    return this.home.config.fleet as FleetConfig;
  }

  get open(): ReadonlyMap<string, OpenTenant> {
    return this.#open;
  }

  get clients(): number {
    return [...this.#open.values()].reduce((sum, { clients }) => sum + clients, 0);
  }

  #ask(sql: string): Promise<string> {
    const { options, pools, shared } = this.home;
    return new Promise((resolve, reject) => {
      shared.later(answerMs, () => reject(new Error(`no answer within ${answerMs} ms`)));
      options.transport.turn(() => {
        new Job(pools.ofGateway(), sql, ({ rows, error }) => {
          options.transport.began();
          return error === undefined ? resolve(rows[0]?.[0] ?? "") : reject(new Error(error.message));
        });
      });
    });
  }

  /** False: the map may be out of date. */
  catchUp(): Promise<boolean> {
    return new Promise((resolve) => {
      this.home.shared.later(catchUpMs, () => resolve(false));
      void this.follower.catchUp().then(resolve);
    });
  }

  get capacity(): ReturnType<typeof capacityOf> {
    const { clients } = this.home.config.limits;
    return capacityOf(this.#descriptors, { clients, servers: this.settings.allServers });
  }

  hasRoomFor({ name, nodes }: Tenant): boolean {
    return this.#open.has(name) || this.totals.sidecars + nodes.length <= this.capacity.sidecars;
  }

  use(entry: Tenant): OpenTenant {
    let tenant = this.#open.get(entry.name);
    if (tenant === undefined) {
      tenant = new OpenTenant(this, entry);
      this.#open.set(entry.name, tenant);
      this.#slices[this.#opened++ % slices]?.add(tenant);
    }
    return tenant;
  }

  #follow(names: Iterable<string>): void {
    for (const name of names) {
      const tenant = this.#open.get(name);
      const entry = this.follower.map.tenants.get(name);
      if (entry !== undefined && entry.id === tenant?.entry.id) {
        this.home.options.transport.turn(() => tenant.follow(entry));
      } else {
        void this.#close(name, "the database was removed from the fleet");
      }
    }
  }

  reconfigure(files: ConfigFiles): void {
    this.#secrets = this.#readSecrets(files);
    this.#follow(this.#open.keys());
  }

  #sweep(): void {
    const slice = this.#sweeps++ % slices;
    if (slice === 0 && !this.#isFrozen) {
      this.pendingLogins.sweep();
    }
    const nowMs = this.home.nowMs();
    for (const tenant of this.#slices[slice] ?? []) {
      if (!tenant.sweep(nowMs) && !this.#isFrozen) {
        void this.#close(tenant.entry.name, "the tenant is idle");
      }
    }
  }

  async #close(name: string, reason: string): Promise<void> {
    const tenant = this.#open.get(name);
    if (tenant === undefined) {
      return;
    }
    this.#open.delete(name);
    for (const slice of this.#slices) {
      slice.delete(tenant);
    }
    await tenant.close(reason);
  }

  /** Where the client with this cancel key is. If two tenants have drawn the same key, it counts for neither. */
  holderOf(key: Uint8Array): Clients | undefined {
    const text = Buffer.from(key).toString("latin1");
    const [only, other] = [...this.#open.values()].filter(({ worker }) => worker.clients.hasCancelKey(text));
    return other === undefined ? only?.worker.clients : undefined;
  }

  async adopt(parcel: Parcel): Promise<readonly boolean[]> {
    const find = (): Tenant | undefined => {
      const entry = this.follower.map.tenants.get(parcel.tenant?.name ?? "");
      return entry?.id === parcel.tenant?.id ? entry : undefined;
    };
    if (find() === undefined) {
      await this.catchUp();
    }
    const entry = find();
    return entry === undefined ? refuseParcel(parcel) : this.use(entry).worker.clients.unload(parcel);
  }

  /** One parcel is on its way at a time. A tenant is served here until it is its turn. */
  async handOver(pass: Pass): Promise<void> {
    await this.#freeze();
    let last: Promise<unknown> = Promise.resolve();
    const leaving: Promise<void>[] = [];
    for (const tenant of this.#open.values()) {
      const { name, id } = tenant.entry;
      const passInTurn: Pass = (parcel) => {
        const taken = last.then(() => pass({ ...parcel, tenant: { name, id } }));
        last = taken;
        return taken;
      };
      leaving.push(tenant.worker.handOver(passInTurn).then(() => tenant.letGo()));
      await last;
    }
    await Promise.all(leaving);
    clearInterval(this.#sweeper);
  }

  async relay(): Promise<void> {
    await Promise.all([...this.#open.values()].map(({ worker }) => worker.relay()));
  }

  async drain(): Promise<void> {
    await this.#freeze();
    await Promise.all([...this.#open.values()].map(({ worker }) => worker.drain()));
    await this.close();
  }

  async close(): Promise<void> {
    clearInterval(this.#sweeper);
    await this.#freeze();
    await Promise.all([...this.#open.keys()].map((name) => this.#close(name, stopping)));
  }

  /** The ports are closed. From now on no tenant comes or goes. */
  #freeze(): Promise<void> {
    this.#isFrozen = true;
    this.home.options.transport.turn(() => this.home.acceptor.refuseLogins(stopping));
    return this.follower.close();
  }
}
