/** The role and the database that a pool belongs to, and how many clients have logged in as this role. */
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import type { Secret } from "@quorate/wire/scram.ts";
import { hashOf } from "../facts/words.ts";

export const replaced: WireError = wireError(
  "FATAL",
  "57P01",
  "the role or database of this session has been replaced",
  {
    hint: "Another one has taken its name, or the role's company login was revoked. Connect again.",
  },
);

export class Account {
  readonly database: string;
  readonly user: string;
  /** Of the database, in fingerprints of queries: the same text means other tables elsewhere. */
  readonly mark: number;
  /** Of the role, in the ids of tenants. */
  readonly userMark: number;
  #keys: Secret | undefined;
  #keysReadAtMs = Number.NEGATIVE_INFINITY;
  #identity: string | undefined;
  #defaults: string | undefined;
  #mayHaveNewDefaults = false;
  #mayBeSuperuser = true;
  #clients = 0;
  #wasUsed = false;

  constructor(database: string, user: string, keys: Secret | undefined, identity: string | undefined) {
    this.database = database;
    this.user = user;
    this.mark = hashOf(database);
    this.userMark = hashOf(user);
    this.#keys = keys;
    this.#identity = identity;
  }

  /** Somebody has asked for a connection since `forgetUse`. */
  get wasUsed(): boolean {
    return this.#wasUsed;
  }

  noteUse(): void {
    this.#wasUsed = true;
  }

  forgetUse(): void {
    this.#wasUsed = false;
  }

  get keys(): Secret | undefined {
    return this.#keys;
  }

  /**
   * What its next logins are made with. `readAtMs`: when the server said that they are right. While it is slow, clients
   * log in by what it said before, perhaps with an older password.
   */
  useKeys(keys: Secret, readAtMs = this.#keysReadAtMs): void {
    if (readAtMs >= this.#keysReadAtMs) {
      this.#keys = keys;
      this.#keysReadAtMs = readAtMs;
    }
  }

  /** The oids of the role and the database, as soon as they are known. */
  get identity(): string | undefined {
    return this.#identity;
  }

  /** True, too, as long as one of the two isn't known. */
  has(identity: string | undefined): boolean {
    return identity === undefined || this.#identity === undefined || identity === this.#identity;
  }

  learn(identity: string | undefined, defaults?: string): void {
    this.#identity ??= identity;
    this.#defaults ??= defaults;
  }

  /** No server has answered the last login in time. */
  get mayHaveNewDefaults(): boolean {
    return this.#mayHaveNewDefaults;
  }

  /**
   * A login has found this digest of what sessions begin with, or none in time. Returns true if the pool's connections
   * have another.
   */
  takeDefaults(defaults: string | undefined): boolean {
    this.#mayHaveNewDefaults = defaults === undefined;
    if (defaults === undefined) {
      return false;
    }
    const before = this.#defaults ?? defaults;
    this.#defaults = defaults;
    return before !== defaults;
  }

  forgetDefaults(): void {
    this.#defaults = undefined;
  }

  /** False if the role was no superuser at its last login. An older server connection may still report that it is. */
  get mayBeSuperuser(): boolean {
    return this.#mayBeSuperuser;
  }

  noteSuperuser(superuser: boolean): void {
    this.#mayBeSuperuser = superuser;
  }

  get clients(): number {
    return this.#clients;
  }

  clientComes(): void {
    this.#clients++;
  }

  clientLeaves(): void {
    this.#clients--;
  }
}
