/** The settings of a session: what its statements change, what RESET goes back to, what follows its read level. */

import { parameterStatus } from "@quorate/wire/build.ts";
import type { Reported } from "../backend/settings.ts";
import {
  type Change,
  changeSettings,
  noSettings,
  nothingReported,
  type Settings,
  setInParts,
} from "../backend/settings.ts";
import { leaderLevel, levelChanges, type ReadLevel, sameLevel } from "../route/choose-follower.ts";
import type { Link } from "../transport/transport.ts";

export const sameReads = (left: Settings, right: Settings): boolean =>
  left.values.get("quorate.read") === right.values.get("quorate.read");

export class SessionSettings {
  /** The parameters of its startup packet. */
  readonly given: Settings;
  #now: Settings;
  #startup: Settings;
  #told: Reported = nothingReported;
  #levelFrom: Reported = nothingReported;
  #level: ReadLevel = leaderLevel;
  #partsSet = false;

  constructor(startup: Settings) {
    this.given = startup;
    this.#now = startup;
    this.#startup = startup;
  }

  get now(): Settings {
    return this.#now;
  }

  /** What RESET goes back to: those parameters, and what the gateway has added to them. */
  get startup(): Settings {
    return this.#startup;
  }

  /** What the client has been told of the server's parameters. */
  get told(): Reported {
    return this.#told;
  }

  get level(): ReadLevel {
    return this.#level;
  }

  /** False after `follow` has changed the level, until a server has reported it. */
  get isLevelKnown(): boolean {
    return this.#levelFrom !== nothingReported;
  }

  /** It begins: `reported` is what the client hears after its login. */
  welcome(reported: Reported, readWaitMs: number): void {
    this.#told = reported;
    this.followLevel(reported, readWaitMs);
    this.#startup = this.#now;
  }

  /** It was another process's until now: `told` is what the client has heard there. */
  goOn(now: Settings, told: Reported): void {
    this.#now = now;
    this.#told = told;
    this.#levelFrom = told;
    this.#level = told.readLevel; // what goes with it is among the settings
  }

  /** Tells the client what differs from what it knows. */
  tell(reported: Reported, link: Link): void {
    for (const [name, value] of reported.values) {
      if (this.#told.values.get(name) === value) {
        continue;
      }
      const bytes = parameterStatus(name, value);
      link.send(bytes, 0, bytes.length);
    }
    this.#told = reported;
  }

  /** The server gets the settings that go with the read level before the client hears of the change. */
  followLevel(reported: Reported, readWaitMs: number): void {
    if (reported === this.#levelFrom) {
      return;
    }
    this.#levelFrom = reported;
    const level = reported.readLevel;
    if (sameLevel(level, this.#level)) {
      return;
    }
    this.#now = changeSettings(this.#now, levelChanges(this.#level, level, readWaitMs), noSettings);
    this.#level = level;
  }

  change(changes: readonly Change[], readWaitMs: number): void {
    for (const change of changes) {
      if (change !== "reset-all" && change.value !== null && setInParts.has(change.name)) {
        this.#partsSet = true;
      }
    }
    // The level may have been set again after a reset. If not, `followLevel` removes its settings.
    const withLevel = changes.flatMap((change): Change[] =>
      change === "reset-all" ? [change, ...levelChanges(leaderLevel, this.#level, readWaitMs)] : [change],
    );
    this.#now = changeSettings(this.#now, withLevel, this.#startup);
  }

  /** Outside of a transaction: the whole of what was set in parts is what the server has reported. */
  wholeOfParts(reported: Reported): readonly Change[] | undefined {
    if (!this.#partsSet) {
      return undefined;
    }
    const changes: Change[] = [];
    for (const name of setInParts) {
      const value = reported.get(name);
      if (value !== undefined && this.#now.values.has(name)) {
        changes.push({ name, value });
      }
    }
    return changes;
  }

  /** A setting has been changed in part, and only its server knows the whole. */
  get hasParts(): boolean {
    return this.#partsSet;
  }

  partsKnown(): void {
    this.#partsSet = false;
  }

  /** This was found on the server. */
  found(settings: Settings): void {
    this.#now = settings;
  }

  /** It is the part of a sharded session on one shard, and takes over the settings of the whole. */
  follow(now: Settings, startup: Settings): void {
    if (!sameReads(now, this.#now)) {
      this.#level = leaderLevel; // until a server has said what it is
      this.#levelFrom = nothingReported;
    }
    this.#now = now;
    this.#startup = startup;
  }

  /** What has gone with a RESET inside a transaction whose other changes are these. The server itself returns to `kept`. */
  resetTooFar(
    resets: ReadonlySet<string>,
    changes: readonly Change[],
    kept: Settings,
  ): ReadonlyMap<string, string> {
    const wanted = new Map<string, string>();
    const now = changeSettings(this.#now, changes, this.#startup).values;
    for (const [name, atStartup] of this.#startup.values) {
      const value = now.get(name);
      if (
        value !== undefined &&
        kept.values.get(name) !== atStartup &&
        (resets.has("*") || resets.has(name))
      ) {
        wanted.set(name, value);
      }
    }
    return wanted;
  }
}
