/** Logins between their startup packet and their tenant. They may wait here for the map, and for an advance. */
import type { Destination } from "@quorate/config/fleet-map.ts";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Arrival } from "../logins/login.ts";
import { Advances, originOf } from "./advances.ts";
import { destinationOf, notFound, placeRefusal, tenantIn } from "./destination.ts";
import type { Fleet } from "./fleet.ts";
import { MeteredLink } from "./metered-link.ts";
import type { OpenTenant } from "./open-tenant.ts";

type PendingLogin = Arrival & {
  readonly named: string | undefined;
  readonly origin: string;
  readonly sinceMs: number;
};

const noAdvance = wireError("FATAL", "57P03", "too many databases were woken without a successful login", {
  hint: "Try again in a minute. The gateway's limits are fleet.wakes and fleet.wakesPerAddress.",
});

const noRoom = wireError("FATAL", "53300", "the gateway has no place for another tenant", {
  hint: "Raise its limit of open files, or connect to another gateway.",
});

export class PendingLogins {
  readonly advances = new Advances();
  readonly refused = { unknown: 0, wakes: 0, clients: 0 };
  readonly #fleet: Fleet;
  readonly #waiting = new Set<PendingLogin>();
  #sweepsSoon = false;

  constructor(fleet: Fleet) {
    this.#fleet = fleet;
  }

  get waiting(): number {
    return this.#waiting.size;
  }

  /** False: it is for the console. */
  takes(arrival: Arrival): boolean {
    const { home, settings } = this.#fleet;
    const { link, request } = arrival;
    const named = tenantIn(link.serverName, settings.domain);
    if (named === undefined && request.database === home.config.admin.database) {
      return false;
    }
    const pending = { ...arrival, named, origin: originOf(link.peer), sinceMs: home.nowMs() };
    if (this.#destination(pending) === undefined) {
      // It may have been made a moment ago.
      void this.#fleet
        .catchUp()
        .then((fresh) => home.options.transport.turn(() => this.#serve(pending, fresh)));
    } else {
      this.#serve(pending, true);
    }
    return true;
  }

  #destination({ named, request }: PendingLogin): Destination | undefined {
    return destinationOf(this.#fleet.follower.map, named, request.database);
  }

  #serve(pending: PendingLogin, mapIsFresh: boolean): void {
    if (pending.login.over || this.#settle(pending, mapIsFresh)) {
      this.#waiting.delete(pending);
    } else {
      this.#waiting.add(pending);
    }
  }

  /** False: it has to wait. */
  #settle(pending: PendingLogin, mapIsFresh: boolean): boolean {
    const { home, settings, open } = this.#fleet;
    const found = this.#destination(pending);
    if (found === undefined) {
      this.refused.unknown++;
      pending.done(notFound(pending.named, pending.request.database, mapIsFresh));
      return true;
    }
    if (!this.#fleet.hasRoomFor(found.tenant)) {
      this.refused.clients++;
      pending.done(noRoom);
      return true;
    }
    const nowMs = home.nowMs();
    const { name, id } = found.tenant;
    if (
      open.get(name)?.needsAdvance(nowMs) === false ||
      this.advances.take(id, pending.origin, settings, nowMs)
    ) {
      this.#lead(pending, found);
      return true;
    }
    if (nowMs - pending.sinceMs < home.config.pool.waitMs) {
      return false;
    }
    this.refused.wakes++;
    pending.done(noAdvance);
    return true;
  }

  #lead({ login, link, request, origin, done }: PendingLogin, found: Destination): void {
    const tenant = this.#fleet.use(found.tenant);
    tenant.expect(login);
    const metered = new MeteredLink(tenant.meter, "client").around(link);
    metered.giveTo(login);
    link.giveTo(metered);
    done({
      host: tenant.worker.acceptor,
      link: metered,
      request: request.withDatabase(found.database),
      proved: () => this.#proved(tenant, origin),
    });
  }

  #proved(tenant: OpenTenant, origin: string): WireError | undefined {
    const { home, settings, open, clients } = this.#fleet;
    tenant.used(home.nowMs());
    if (this.advances.loggedIn(tenant.entry.id, origin) && this.waiting > 0 && !this.#sweepsSoon) {
      this.#sweepsSoon = true;
      home.shared.later(5, () => this.sweep());
    }
    const refusal = placeRefusal(
      { used: tenant.clients, max: tenant.entry.limits?.clients ?? settings.clients },
      { used: clients, max: this.#fleet.capacity.clients },
      open.size,
    );
    this.refused.clients += Number(refusal !== undefined);
    return refusal;
  }

  sweep(): void {
    this.#sweepsSoon = false;
    this.advances.expire(this.#fleet.home.nowMs());
    for (const { isAway, entry } of this.waiting > 0 ? this.#fleet.open.values() : []) {
      if (isAway) {
        this.advances.end(entry.id);
      }
    }
    for (const pending of this.#waiting) {
      this.#serve(pending, true);
    }
  }
}
