/**
 * The legs of a session, and the settings that they share. What a statement sets on one shard is found there
 * afterwards, and given to each other leg before its next transaction.
 */
import { sleep } from "@quorate/common";
import type { ShardName } from "@quorate/sharding";
import { syncBytes } from "@quorate/wire/build.ts";
import { txIdle } from "@quorate/wire/codec.ts";
import { pins } from "../facts/statement-facts.ts";
import { isLevelSetting } from "../route/choose-follower.ts";
import type { Clients, Wish } from "../session/clients.ts";
import { sameReads } from "../session/session-settings.ts";
import { quoteName, type Settings, settingsChangeSql, settingsOf } from "../session/settings.ts";
import { KeptLegs } from "./kept-legs.ts";
import { type Hear, Leg, type LegOwner } from "./leg.ts";
import { failure } from "./messages.ts";
import { readingSettings } from "./reading.ts";
import type { Unfinished } from "./unfinished.ts";

/** Settings that only the gateway makes. */
export const isGuard = (name: string): boolean =>
  /^quorate\.(map|nested|everywhere|next_oid|now|branch|deciding|stamp)$/.test(name);

/** A server keeps these in its own way: they are asked for, and set by statements. */
const isIdentity = (name: string): boolean => name === "role" || name === "session_authorization";

const hasRole = ({ session }: Leg): boolean => (session.branch.ties.pins & pins.role) !== 0;

const heldLookMs = 20;

const identitySql = "SELECT SESSION_USER, pg_catalog.current_setting('role')";

export type Guards = Readonly<Record<string, string>>;

type Known = {
  /** Its settings, when it was given them or last looked at. */
  settings: Settings;
  /** What they were made of, unless they have changed since. */
  from?: { readonly shared: Settings; readonly guards: string } | undefined;
  /** The statements that gave it its role, unless the client has used it since. */
  identity?: string | undefined;
};

export class Legs {
  readonly home: ShardName;
  readonly wish: Wish;
  readonly unfinished: Unfinished;
  readonly kept = new KeptLegs();
  readonly #owner: LegOwner;
  readonly #clientsOf: (shard: ShardName) => Clients;
  readonly #legs = new Map<ShardName, Leg>();
  readonly #known = new WeakMap<Leg, Known>();
  #settings: Settings;
  /** What RESET goes back to. */
  #startup: Settings;
  #last: Leg | undefined;
  /** Statements that make the session's role. Undefined: it has never been another one than at the login. */
  #identity: string | undefined;
  #unsettled = false;
  #settlings = 0;

  constructor(
    home: ShardName,
    wish: Wish,
    owner: LegOwner,
    clientsOf: (shard: ShardName) => Clients,
    unfinished: Unfinished,
  ) {
    this.unfinished = unfinished;
    this.home = home;
    this.wish = wish;
    this.#owner = owner;
    this.#clientsOf = clientsOf;
    this.#settings = wish.settings;
    this.#startup = wish.settings;
    if (wish.settings.values.has("role")) {
      this.roleMayChange();
    }
  }

  get all(): Leg[] {
    return [...this.#legs.values()];
  }

  /** The one that answered the client last. */
  get last(): Leg {
    return this.#last as Leg;
  }

  get settings(): Settings {
    return this.#settings;
  }

  /** The session had these in another process. */
  goOn(settings: Settings, identity: string | undefined): void {
    this.#identity = identity ?? this.#identity;
    this.#unsettled = false; // the new leg still has the role of the login
    this.#settings = settings;
  }

  get identity(): string | undefined {
    return this.#identity;
  }

  /** For what any shard can answer: home, unless it has no leader. */
  get atHand(): ShardName {
    const pool = this.#legs.get(this.home)?.session.branch.pool;
    return pool?.endpoint === undefined ? this.last.shard : this.home;
  }

  async of(shard: ShardName, hear?: Hear): Promise<Leg> {
    const known = this.#legs.get(shard);
    if (known?.state === "open") {
      return known;
    }
    const leg = new Leg(shard, this.#owner, this.#clientsOf(shard));
    this.#legs.set(shard, leg);
    const { error } = await leg.open(this.wish, hear, this.#last?.session.processId);
    if (error !== undefined) {
      this.#legs.delete(shard);
      throw error;
    }
    this.#known.set(leg, { settings: leg.session.settings.now });
    if (this.#last === undefined) {
      // Later server connections may have other defaults.
      const told = [...leg.session.settings.told.values].filter(([name]) => readingSettings.includes(name));
      this.#startup = settingsOf(new Map([...told, ...this.wish.settings.values]));
      this.#settings = this.#startup;
      this.#last = leg;
    }
    // A number that clients were told names this client's legs, and never another client's.
    leg.session.hasProcessId(this.#last.session.processId);
    return leg;
  }

  #about(leg: Leg): Known {
    return this.#known.get(leg) as Known;
  }

  /** The client's statements have run there. */
  used(leg: Leg): void {
    this.#last = leg;
    this.#unsettled = true;
    this.roleChanged(leg);
  }

  roleChanged(leg: Leg): void {
    this.#about(leg).identity = undefined;
  }

  roleMayChange(): void {
    this.#identity ??= "";
    this.#unsettled = true;
  }

  /** A leg may still be asking its server what a transaction has left behind. */
  async #rest(leg: Leg): Promise<void> {
    while (leg.state === "open" && leg.session.phase.kind === "looking") {
      await leg.request(syncBytes, { firm: true });
    }
  }

  /** What has changed there isn't the session's, as after a transaction that was rolled back after its PREPARE. */
  async disregard(leg: Leg): Promise<void> {
    await this.#rest(leg);
    this.#known.set(leg, { settings: leg.session.settings.now });
  }

  /** It is the last one now, and no leg needs a look for that. The express begins only while all are settled. */
  passed(leg: Leg): void {
    this.#last = leg;
  }

  /** It has the settings that it is known to have, and no role or temporary table of its own. */
  #isCalm(leg: Leg): boolean {
    const { phase, settings, branch } = leg.session;
    return (
      phase.kind === "open" &&
      settings.now === this.#known.get(leg)?.settings &&
      (branch.ties.pins & (pins.role | pins.temp)) === 0
    );
  }

  /** Between transactions: there is nothing to settle. */
  get settled(): boolean {
    if (this.#unsettled && this.#identity === undefined) {
      this.#unsettled = this.all.some((leg) => leg.state !== "open" || !this.#isCalm(leg));
    }
    return !this.#unsettled && (this.#identity !== undefined || this.#isCalm(this.last));
  }

  /** How often there was something. */
  get settlings(): number {
    return this.#settlings;
  }

  /** What `ready` would give, if it had nothing to do for that. `guards`: as JSON. */
  readyNow(shard: ShardName, guards: string): Leg | undefined {
    const leg = this.#legs.get(shard);
    if (leg?.state !== "open" || leg.status !== txIdle || !this.#isCalm(leg) || this.#isHeld(leg)) {
      return undefined;
    }
    const { from } = this.#about(leg);
    const fits = from?.shared === this.#settings && from.guards === guards;
    return fits && !this.unfinished.isOn(shard) ? leg : undefined;
  }

  /** Between transactions: what the last one has set becomes the whole session's. */
  async settle(): Promise<void> {
    if (this.settled) {
      return;
    }
    this.#settlings++;
    const { last } = this;
    // It has the last word: one that has left the transaction may have found an old value in another spelling.
    for (const leg of [...this.all.filter((each) => each !== last), last]) {
      await this.#rest(leg);
      this.#adopt(leg);
    }
    for (const { shard } of this.all.filter(({ state }) => state === "over")) {
      this.#legs.delete(shard); // its shard has been removed
    }
    if (this.#identity !== undefined || hasRole(last)) {
      this.#identity = await this.#identityOf(last);
      this.#about(last).identity = this.#identity;
    }
    this.#unsettled = false;
  }

  /** Between transactions. If the session has its own role again, no shard needs to keep a connection for another. */
  async freeFromRole(): Promise<void> {
    const others = this.all.filter((leg) => leg !== this.last && hasRole(leg));
    await (others.length > 0 && this.#rest(this.last));
    if (others.length === 0 || hasRole(this.last)) {
      return;
    }
    await this.settle();
    for (const leg of others) {
      await leg.ask(this.#identity ?? "", true);
      await this.disregard(leg);
    }
  }

  /** Another role than that of the login pins its leg. */
  async #identityOf(leg: Leg): Promise<string> {
    const { branch, settings } = leg.session;
    // RESET ROLE would bring back a startup parameter that SET ROLE NONE has dropped.
    const dropped = this.wish.settings.values.has("role") ? "none" : undefined;
    const unpinned = [[this.wish.user, settings.now.values.get("role") ?? dropped]];
    const [[user, role] = []] = branch.server === undefined ? unpinned : await leg.ask(identitySql);
    const setRole = typeof role === "string" ? `SET ROLE ${quoteName(role)}` : "RESET ROLE";
    return `SET SESSION AUTHORIZATION ${quoteName(user ?? "")}; ${setRole}`;
  }

  #adopt(leg: Leg): void {
    const known = this.#about(leg);
    const [before, now] = [known.settings.values, leg.session.settings.now.values];
    if (before === now) {
      return;
    }
    const values = new Map(this.#settings.values);
    for (const name of new Set([...before.keys(), ...now.keys()])) {
      const value = now.get(name);
      if (value === before.get(name) || isGuard(name) || isIdentity(name)) {
        continue;
      }
      if (value === undefined) {
        values.delete(name);
      } else {
        values.set(name, value);
      }
    }
    this.#settings = settingsOf(values);
    known.settings = leg.session.settings.now;
    known.from = undefined;
  }

  /** Its shard hands over. A pinned leg needn't ask its pool, which holds new transactions, so it waits here. */
  #isHeld({ state, session: { branch } }: Leg): boolean {
    return branch.pool.gate.holding && branch.server !== undefined && state === "open" && !this.#owner.holds;
  }

  /** A leg without a transaction, with the session's settings and role, and these guards. It shows their commits. */
  async ready(shard: ShardName, guards: Guards): Promise<Leg> {
    const leg = await this.of(shard);
    await (this.kept.has(leg) && this.kept.release(leg));
    if (leg.status !== txIdle) {
      throw new Error(`the leg to shard ${shard} is in a transaction`);
    }
    while (this.#isHeld(leg)) {
      await sleep(heldLookMs);
    }
    await this.#rest(leg);
    const known = this.#about(leg);
    const from = { shared: this.#settings, guards: JSON.stringify(guards) };
    const { settings } = leg.session;
    if (
      known.from?.shared !== from.shared ||
      known.from.guards !== from.guards ||
      known.settings !== settings.now
    ) {
      const make = (shared: Settings, own: Settings): Settings =>
        settingsOf(
          new Map([
            ...[...this.#startup.values].filter(([name]) => readingSettings.includes(name)),
            ...[...own.values].filter(([name]) => isLevelSetting(name) && sameReads(shared, own)),
            ...[...shared.values].filter(([name]) => !isIdentity(name)),
            ...[...own.values].filter(([name]) => isIdentity(name)),
            ...Object.entries(guards),
          ]),
        );
      await give(leg, make(from.shared, settings.now), make(this.#startup, settings.startup));
      known.settings = settings.now;
      known.from = from;
    }
    if (this.#identity && known.identity !== this.#identity) {
      await leg.ask(this.#identity);
      await this.#rest(leg);
      known.identity = this.#identity;
    }
    // Only who can write has such commits, and only a leader can finish them.
    if (this.unfinished.isOn(shard) && !this.wish.readOnly) {
      await this.unfinished.finishOn(leg);
      await this.#rest(leg);
    }
    return leg;
  }

  close(): void {
    for (const leg of this.all) {
      leg.turn(() => leg.close());
    }
  }
}

/** A pool gives a connection its settings. One that is pinned gets them here. */
async function give(leg: Leg, now: Settings, startup: Settings): Promise<void> {
  const { branch, settings } = leg.session;
  const { server } = branch;
  branch.pool.known.noteCustomNames([...now.values.keys()].filter((name) => name.includes(".")));
  const sql = server === undefined ? "" : settingsChangeSql(server.state.settings, now);
  if (server !== undefined && sql !== "") {
    await new Promise<void>((resolve, reject) =>
      leg.turn(() =>
        server.internal(sql, ({ error }) => {
          leg.wake();
          return error === undefined ? resolve(server.state.has(now)) : reject(failure(error));
        }),
      ),
    );
  }
  settings.follow(now, startup);
}
