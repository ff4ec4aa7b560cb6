/**
 * The shard sessions of a session, and the settings that they share. What a statement sets on one shard is found there
 * afterwards, and given to each other shard session before its next transaction.
 */

import { sleep } from "@quorate/common";
import type { ShardName } from "@quorate/sharding";
import { syncBytes } from "@quorate/wire/build.ts";
import { txIdle } from "@quorate/wire/codec.ts";
import {
  quoteName,
  type Reported,
  type Settings,
  settingsChangeSql,
  settingsOf,
} from "../../backend/settings.ts";
import type { Clients, SessionSpec } from "../../cluster/clients.ts";
import { pins } from "../../facts/statement-facts.ts";
import { isLevelSetting } from "../../route/choose-follower.ts";
import type { Branch } from "../../session/branch.ts";
import { sameReads } from "../../session/session-settings.ts";
import { KeptShardSessions } from "./kept-shard-sessions.ts";
import { failure } from "./messages.ts";
import type { Outages } from "./outages.ts";
import { readingSettings } from "./reading.ts";
import { type Hear, ShardSession } from "./shard-session.ts";
import { detachedFrom, type ShardSessionOwner } from "./shard-session-owner.ts";
import type { Unfinished } from "./unfinished.ts";

/** Settings that only the gateway makes. */
export const isGuard = (name: string): boolean =>
  /^quorate(\.(map|nested|everywhere|next_oid|now|branch|deciding|stamp)|_sharding\.(hidden_tables|seeded_on))$/.test(
    name,
  );

/** A server keeps these in its own way: they are asked for, and set by statements. */
const isIdentity = (name: string): boolean => name === "role" || name === "session_authorization";

const hasRole = ({ session }: ShardSession): boolean => (session.branch.pinning.pins & pins.role) !== 0;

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

export class ShardSessions {
  readonly home: ShardName;
  readonly spec: SessionSpec;
  readonly unfinished: Unfinished;
  readonly kept = new KeptShardSessions();
  readonly #owner: ShardSessionOwner;
  readonly #clientsOf: (shard: ShardName) => Clients;
  readonly #outages: Outages;
  readonly #shardSessions = new Map<ShardName, ShardSession>();
  readonly #known = new WeakMap<ShardSession, Known>();
  #settings: Settings;
  /** What RESET goes back to. */
  #startup: Settings;
  #last: ShardSession | undefined;
  /** Statements that make the session's role. Undefined: it has never been another one than at the login. */
  #identity: string | undefined;
  #unsettled = false;
  #settlings = 0;

  constructor(
    home: ShardName,
    spec: SessionSpec,
    owner: ShardSessionOwner,
    clientsOf: (shard: ShardName) => Clients,
    unfinished: Unfinished,
    outages: Outages,
  ) {
    this.#outages = outages;
    this.unfinished = unfinished;
    this.home = home;
    this.spec = spec;
    this.#owner = owner;
    this.#clientsOf = clientsOf;
    this.#settings = spec.settings;
    this.#startup = spec.settings;
    if (spec.settings.values.has("role")) {
      this.roleMayChange();
    }
  }

  get all(): ShardSession[] {
    return [...this.#shardSessions.values()];
  }

  get homeBranch(): Branch | undefined {
    return this.#shardSessions.get(this.home)?.session.branch;
  }

  /** The one that answered the client last. */
  get last(): ShardSession {
    return this.#last as ShardSession;
  }

  get settings(): Settings {
    return this.#settings;
  }

  /** The session had these in another process. */
  goOn(settings: Settings, identity: string | undefined): void {
    this.#identity = identity ?? this.#identity;
    this.#unsettled = false; // the new shard session still has the role of the login
    this.#settings = settings;
  }

  get identity(): string | undefined {
    return this.#identity;
  }

  /** For what any shard can answer: home, unless it is down. */
  get atHand(): ShardName {
    return this.unlessDown(this.home);
  }

  /** That shard, or another one if it is down. */
  unlessDown(shard: ShardName): ShardName {
    const others = this.#isDown(shard)
      ? [this.last.shard, this.home, ...this.#outages.substitutes]
      : undefined;
    return others?.find((each) => !this.#isDown(each)) ?? shard;
  }

  /** A session that keeps a connection on a shard may have temporary tables there, so it waits for that shard. */
  #isDown(shard: ShardName): boolean {
    const branch = this.#shardSessions.get(shard)?.session.branch;
    if (branch === undefined || branch.server !== undefined) {
      return false;
    }
    const { endpoint, target, idle } = branch.pool;
    return (
      endpoint === undefined ||
      (target.lastError !== undefined && idle.length === 0) ||
      (shard === this.home && this.#outages.isHomeDown)
    );
  }

  /** Opens the shard session at home, which stands for the client. `hear` gets what the client gets after its login. */
  async greet(hear: Hear): Promise<ShardSession> {
    const needsOther = this.#outages.isHomeDown && !this.spec.own && this.spec.replicates === undefined;
    return this.of(this.home, hear, needsOther ? await this.#greetingOfOthers() : undefined);
  }

  /** What another shard reports after a login with the session's settings. Undefined: home has to say that. */
  #greetingOfOthers(): Promise<Reported | undefined> {
    const outages = this.#outages;
    return new Promise((resolve) => {
      let isOver = false;
      const greetAt = async (shard: ShardName): Promise<void> => {
        const other = new ShardSession(shard, detachedFrom(this.#owner), this.#clientsOf(shard));
        const { error } = await other.open(this.spec);
        const { own, reported } = other.session.branch;
        other.turn(() => other.close());
        if (error?.code !== "57P03") {
          isOver = true;
          // A session for which login triggers run needs its own connection at home.
          resolve(error === undefined && !own ? reported : undefined);
        }
      };
      outages.askOthers(
        () => isOver || !outages.isHomeDown || outages.substitutes.length === 0,
        (shard) => void greetAt(shard).catch(() => {}),
        () => resolve(undefined),
      );
    });
  }

  async of(shard: ShardName, hear?: Hear, greeting?: Reported): Promise<ShardSession> {
    const known = this.#shardSessions.get(shard);
    if (known?.state === "open") {
      return known;
    }
    const shardSession = new ShardSession(shard, this.#owner, this.#clientsOf(shard));
    this.#shardSessions.set(shard, shardSession);
    const spec = greeting === undefined ? this.spec : { ...this.spec, greeting };
    const { error } = await shardSession.open(spec, hear, this.#last?.session.processId);
    if (error !== undefined) {
      this.#shardSessions.delete(shard);
      throw error;
    }
    this.#known.set(shardSession, { settings: shardSession.session.settings.now });
    if (this.#last === undefined) {
      // Later server connections may have other defaults.
      const told = [...shardSession.session.settings.told.values].filter(([name]) =>
        readingSettings.includes(name),
      );
      this.#startup = settingsOf(new Map([...told, ...this.spec.settings.values]));
      this.#settings = this.#startup;
      this.#last = shardSession;
    }
    // A number that clients were told names this client's shard sessions, and never another client's.
    shardSession.session.setProcessId(this.#last.session.processId);
    return shardSession;
  }

  #about(shardSession: ShardSession): Known {
    return this.#known.get(shardSession) as Known;
  }

  /** The client's statements have run there. */
  used(shardSession: ShardSession): void {
    this.#last = shardSession;
    this.#unsettled = true;
    this.roleChanged(shardSession);
  }

  roleChanged(shardSession: ShardSession): void {
    this.#about(shardSession).identity = undefined;
  }

  roleMayChange(): void {
    this.#identity ??= "";
    this.#unsettled = true;
  }

  /** A shard session may still be asking its server what a transaction has left behind. */
  async #rest(shardSession: ShardSession): Promise<void> {
    while (shardSession.state === "open" && shardSession.session.phase.kind === "looking") {
      await shardSession.request(syncBytes, { firm: true });
    }
  }

  /** What has changed there isn't the session's, as after a transaction that was rolled back after its PREPARE. */
  async disregard(shardSession: ShardSession): Promise<void> {
    await this.#rest(shardSession);
    this.#known.set(shardSession, { settings: shardSession.session.settings.now });
  }

  /**
   * It is the last one now, and no shard session needs a look for that. The fast path begins only while all are
   * settled.
   */
  passed(shardSession: ShardSession): void {
    this.#last = shardSession;
  }

  /** It has the settings that it is known to have, and no role or temporary table of its own. */
  #isCalm(shardSession: ShardSession): boolean {
    const { phase, settings, branch } = shardSession.session;
    return (
      phase.kind === "open" &&
      settings.now === this.#known.get(shardSession)?.settings &&
      (branch.pinning.pins & (pins.role | pins.temp)) === 0
    );
  }

  /** Between transactions: there is nothing to settle. */
  get settled(): boolean {
    if (this.#unsettled && this.#identity === undefined) {
      this.#unsettled = this.all.some(
        (shardSession) => shardSession.state !== "open" || !this.#isCalm(shardSession),
      );
    }
    return !this.#unsettled && (this.#identity !== undefined || this.#isCalm(this.last));
  }

  /** How often there was something. */
  get settlings(): number {
    return this.#settlings;
  }

  /** What `ready` would give, if it had nothing to do for that. `guards`: as JSON. */
  readyNow(shard: ShardName, guards: string): ShardSession | undefined {
    const shardSession = this.#shardSessions.get(shard);
    if (
      shardSession?.state !== "open" ||
      shardSession.status !== txIdle ||
      !this.#isCalm(shardSession) ||
      this.#isHeld(shardSession)
    ) {
      return undefined;
    }
    const { from } = this.#about(shardSession);
    const fits = from?.shared === this.#settings && from.guards === guards;
    return fits && !this.unfinished.isOn(shard) ? shardSession : undefined;
  }

  /** Between transactions: what the last one has set becomes the whole session's. */
  async settle(): Promise<void> {
    if (this.settled) {
      return;
    }
    this.#settlings++;
    const { last } = this;
    // It has the last word: one that has left the transaction may have found an old value in another spelling.
    for (const shardSession of [...this.all.filter((each) => each !== last), last]) {
      await this.#rest(shardSession);
      this.#adopt(shardSession);
    }
    for (const { shard } of this.all.filter(({ state }) => state === "over")) {
      this.#shardSessions.delete(shard); // its shard has been removed
    }
    if (this.#identity !== undefined || hasRole(last)) {
      this.#identity = await this.#identityOf(last);
      this.#about(last).identity = this.#identity;
    }
    this.#unsettled = false;
  }

  /** Between transactions. If the session has its own role again, no shard needs to keep a connection for another. */
  async freeFromRole(): Promise<void> {
    const others = this.all.filter((shardSession) => shardSession !== this.last && hasRole(shardSession));
    await (others.length > 0 && this.#rest(this.last));
    if (others.length === 0 || hasRole(this.last)) {
      return;
    }
    await this.settle();
    for (const shardSession of others) {
      await shardSession.ask(this.#identity ?? "", true);
      await this.disregard(shardSession);
    }
  }

  /** Another role than that of the login pins its shard session. */
  async #identityOf(shardSession: ShardSession): Promise<string> {
    const { branch, settings } = shardSession.session;
    // RESET ROLE would bring back a startup parameter that SET ROLE NONE has dropped.
    const dropped = this.spec.settings.values.has("role") ? "none" : undefined;
    const unpinned = [[this.spec.user, settings.now.values.get("role") ?? dropped]];
    const [[user, role] = []] = branch.server === undefined ? unpinned : await shardSession.ask(identitySql);
    const setRole = typeof role === "string" ? `SET ROLE ${quoteName(role)}` : "RESET ROLE";
    return `SET SESSION AUTHORIZATION ${quoteName(user ?? "")}; ${setRole}`;
  }

  #adopt(shardSession: ShardSession): void {
    const known = this.#about(shardSession);
    const [before, now] = [known.settings.values, shardSession.session.settings.now.values];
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
    known.settings = shardSession.session.settings.now;
    known.from = undefined;
  }

  /**
   * Its shard hands over. A pinned shard session needn't ask its pool, which holds new transactions, so it waits here.
   */
  #isHeld({ state, session: { branch } }: ShardSession): boolean {
    return branch.pool.gate.holding && branch.server !== undefined && state === "open" && !this.#owner.holds;
  }

  /**
   * A shard session without a transaction, with the session's settings and role, and these guards. It shows their
   * commits.
   */
  async ready(shard: ShardName, guards: Guards): Promise<ShardSession> {
    const shardSession = await this.of(shard);
    await (this.kept.has(shardSession) && this.kept.release(shardSession));
    if (shardSession.status !== txIdle) {
      throw new Error(`the shard session to shard ${shard} is in a transaction`);
    }
    while (this.#isHeld(shardSession)) {
      await sleep(heldLookMs);
    }
    await this.#rest(shardSession);
    const known = this.#about(shardSession);
    const from = { shared: this.#settings, guards: JSON.stringify(guards) };
    const { settings } = shardSession.session;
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
      await give(shardSession, make(from.shared, settings.now), make(this.#startup, settings.startup));
      if (!settings.isLevelKnown && this.#mayUseFollowers(settings.now)) {
        // The level chooses the next request's server, and a session only learns it from a server's report.
        await shardSession.ask("SELECT");
        await this.#rest(shardSession);
      }
      known.settings = settings.now;
      known.from = from;
    }
    if (this.#identity && known.identity !== this.#identity) {
      await shardSession.ask(this.#identity);
      await this.#rest(shardSession);
      known.identity = this.#identity;
    }
    // Only who can write has such commits, and only a leader can finish them.
    if (this.unfinished.isOn(shard) && !this.spec.readOnly) {
      await this.unfinished.finishOn(shardSession);
      await this.#rest(shardSession);
    }
    return shardSession;
  }

  #mayUseFollowers({ values }: Settings): boolean {
    return this.spec.readOnly || (values.get("quorate.read") ?? "leader") !== "leader";
  }

  close(): void {
    for (const shardSession of this.all) {
      shardSession.turn(() => shardSession.close());
    }
  }
}

/** A pool gives a connection its settings. One that is pinned gets them here. */
async function give(shardSession: ShardSession, now: Settings, startup: Settings): Promise<void> {
  const { branch, settings } = shardSession.session;
  const { server } = branch;
  branch.pool.known.noteCustomNames([...now.values.keys()].filter((name) => name.includes(".")));
  const sql = server === undefined ? "" : settingsChangeSql(server.state.settings, now);
  if (server !== undefined && sql !== "") {
    await new Promise<void>((resolve, reject) =>
      shardSession.turn(() =>
        server.internal(sql, ({ error }) => {
          shardSession.wake();
          return error === undefined ? resolve(server.state.setSettings(now)) : reject(failure(error));
        }),
      ),
    );
  }
  settings.follow(now, startup);
}
