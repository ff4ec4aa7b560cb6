/** What is known of the session that a connection has on its server. */

import { txIdle, txOpen } from "@quorate/wire/codec.ts";
import { type Effect, leavesBlockOpen } from "../facts/statement-facts.ts";
import { union } from "./baseline.ts";
import {
  type Change,
  changeSettings,
  noSettings,
  nothingReported,
  type Reported,
  type Settings,
} from "./settings.ts";
import type { Voucher } from "./voucher.ts";

export class ServerSession {
  #status: number = txIdle;
  #statusSince: number = txIdle;
  #settings: Settings = noSettings;
  #startup: Settings = noSettings;
  #startupFrom: "login" | "extension" = "login";
  #defaults: Settings | undefined;
  #placeholders: Settings = noSettings;
  #reported: Reported = nothingReported;
  #reportedWhenIdle: Reported = nothingReported;
  /** Noted at the next statement, because a request's changes are applied only after its ReadyForQuery. */
  #settingsWhenIdle: Settings | undefined;
  #settingsChanged = false;
  #usedTemp = false;
  #leftForGood = false;
  #shownLsn = 0n;
  #voucher: Voucher | undefined;

  /** What the last ReadyForQuery has said of its transaction. */
  get status(): number {
    return this.#status;
  }

  is(status: number): void {
    this.#status = status;
    this.#statusSince = status;
    if (status === txIdle) {
      this.#reportedWhenIdle = this.#reported;
      this.#settingsWhenIdle = undefined;
    }
  }

  /** As `status` says, but it also counts the statements that have ended since then. */
  get isInBlock(): boolean {
    return this.#statusSince !== txIdle;
  }

  completed(effect: Effect): void {
    this.#settingsWhenIdle ??= this.#settings;
    this.#statusSince = leavesBlockOpen(this.isInBlock, effect) ? txOpen : txIdle;
  }

  get settings(): Settings {
    return this.#settings;
  }

  /** They have been made these. */
  setSettings(settings: Settings): void {
    this.#settings = settings;
  }

  /** What RESET returns to there. These are among its settings. */
  get startup(): Settings {
    return this.#startup;
  }

  /** It has got these at its login, or from the extension, whose report of that statement doesn't count. */
  started(startup: Settings, settings = startup): void {
    this.#startup = startup;
    this.#settings = settings;
    this.#leftForGood = false;
  }

  /** The extension can give it the startup parameters of any client. Otherwise it keeps those of its login. */
  get takesStartup(): boolean {
    return this.#startupFrom === "extension";
  }

  /** `defaults`: those of its login. */
  mayTakeStartup(defaults: Settings | undefined): void {
    this.#startupFrom = this.#startup.same(noSettings) ? "extension" : "login";
    this.#defaults = this.takesStartup ? defaults : undefined;
  }

  /** Undefined: it can't be given a client's baseline. */
  get defaults(): Settings | undefined {
    return this.#defaults;
  }

  get placeholders(): Settings {
    return this.#placeholders;
  }

  /** It is being given these. If that fails, it must be closed. */
  setBaseline(defaults: Settings | undefined, placeholders: Settings): void {
    this.#defaults = defaults;
    this.#placeholders = placeholders;
  }

  /** A report omits the names that have a default there, or that a library has defined. */
  notePlaceholders(reported: Settings): void {
    if (this.#defaults !== undefined) {
      this.#placeholders = union(this.#placeholders, reported);
    }
  }

  /** Whether it can serve a client with these startup parameters. */
  suits(startup: Settings): boolean {
    return this.takesStartup || this.#startup.same(startup.forLogin);
  }

  /** A statement has changed some. */
  change(changes: readonly Change[]): void {
    this.#settings = changeSettings(this.#settings, changes, this.#startup);
  }

  /** Somebody has looked. */
  found(settings: Settings, usedTemp: boolean): void {
    this.#settings = settings;
    this.#settingsChanged = false;
    if (usedTemp) {
      this.#usedTemp = true;
    }
  }

  /** It is as good as new. */
  cleaned(): void {
    this.#settings = this.#startup;
    this.#settingsChanged = false;
  }

  /** The server's parameters, as it reports them. */
  get reported(): Reported {
    return this.#reported;
  }

  /** What it would report after a rollback. A request may have committed a setting before it began the open block. */
  get reportedAfterRollback(): Reported {
    let reported = this.#reported;
    for (const [name, value] of this.#reportedWhenIdle.values) {
      const key = name.toLowerCase();
      if (this.#settings.values.get(key) === this.#settingsWhenIdle?.values.get(key)) {
        reported = reported.with(name, value);
      }
    }
    return reported;
  }

  reports(reported: Reported): void {
    this.#reported = reported;
  }

  /** Settings have changed, by whatever means, since the last ReadyForQuery outside of a transaction (the extension tells). */
  get settingsChanged(): boolean {
    return this.#settingsChanged;
  }

  noteChange(): void {
    this.#settingsChanged = true;
  }

  /** It has state that nothing takes away, such as a replication origin or a connection of dblink. */
  get leftForGood(): boolean {
    return this.#leftForGood;
  }

  noteLeftForGood(): void {
    this.#leftForGood = true;
  }

  takeChange(): boolean {
    const changed = this.#settingsChanged;
    this.#settingsChanged = false;
    return changed;
  }

  /** It has had temporary objects: temp_buffers can't be changed any more. */
  get usedTemp(): boolean {
    return this.#usedTemp;
  }

  /** The highest position that it has reported: what it showed is told only when that has grown. */
  get shownLsn(): bigint {
    return this.#shownLsn;
  }

  shows(lsn: bigint): void {
    if (lsn > this.#shownLsn) {
      this.#shownLsn = lsn;
    }
  }

  /** It listens, and its leader has been about to hand over. */
  get voucher(): Voucher | undefined {
    return this.#voucher;
  }

  noteVoucher(voucher: Voucher | undefined): void {
    this.#voucher = voucher;
  }
}
