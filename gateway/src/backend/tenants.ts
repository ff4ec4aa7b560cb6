/**
 * The tenants that have taken a worker's servers the most time since its last report. The table has a fixed size, and
 * counting allocates nothing once its places are in use, however many tenants come.
 */
import { longestTenantValue, type TenantUsage } from "@quorate/proto/query-usage.ts";
import { type SettingValues, tenantSetting } from "../facts/tenant-settings.ts";
import { hashOf } from "../facts/words.ts";
import type { Account } from "./account.ts";

/** Of a key or a setting. Longer ones are still told apart by their hashes. */
const longestShown = longestTenantValue;
/** A tenant can be in one set of places. It is sure to be found if it has over a quarter of that set's time. */
const [setBits, ways] = [8, 4];

/** What a session's settings say of its tenant. */
type SessionName = { readonly hash: number; readonly setting: string | null; readonly application: string };

/** A session's settings, or those with what its transaction has set since. They never change. */
export type TenantSettings = { readonly values: SettingValues };

export const withValues = ({ values }: TenantSettings, more: SettingValues): TenantSettings => ({
  values: new Map([...values, ...more]),
});

const sharedSchemas = /^([\s,"']|\$user|\b(public|pg_catalog|pg_temp)\b)*$/;

const sessionNames = new WeakMap<TenantSettings, SessionName>();

function sessionNameOf(settings: TenantSettings): SessionName {
  let known = sessionNames.get(settings);
  if (known === undefined) {
    const { values } = settings;
    const own = [...values.keys()]
      .filter((name) => tenantSetting.test(name) && values.get(name) !== "")
      .sort();
    const name = own[0] ?? (sharedSchemas.test(values.get("search_path") ?? "") ? undefined : "search_path");
    const value = values.get(name ?? "application_name") ?? "";
    const shown = value.slice(0, longestShown);
    known = {
      hash: hashOf(`${name}=${value.slice(0, 16 * longestShown)}`),
      setting: name === undefined ? null : `${name}=${shown}`,
      application: shown,
    };
    sessionNames.set(settings, known);
  }
  return known;
}

/** Makes a text of a key, as it was in a client's message. */
export type KeyReader = (bytes: Uint8Array) => string;

/** The shard key of a statement. It is overwritten by the next one, and becomes a text only when it is reported. */
export class TenantKey {
  readonly #bytes = new Uint8Array(longestShown);
  #hash = 0;
  #shard = "";
  #length = 0;
  #text: KeyReader | string | null = null;

  get hash(): number {
    return this.#hash;
  }

  get shard(): string {
    return this.#shard;
  }

  get text(): string | null {
    const text = this.#text;
    return typeof text === "function"
      ? text(this.#bytes.subarray(0, this.#length))
      : (text?.slice(0, longestShown) ?? null);
  }

  /** `text`: null if only the hash is known. */
  set(hash: number, shard: string, text: string | null): void {
    this.#hash = hash | 0;
    this.#shard = shard;
    this.#text = text;
    this.#length = 0;
  }

  setBytes(
    hash: number,
    shard: string,
    read: KeyReader,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    this.#hash = hash | 0;
    this.#shard = shard;
    this.#text = read;
    this.#length = Math.min(end - start, longestShown);
    for (let at = 0; at < this.#length; at++) {
      this.#bytes[at] = bytes[start + at] as number;
    }
  }

  copy(other: TenantKey): void {
    if (typeof other.#text === "function") {
      this.setBytes(other.#hash, other.#shard, other.#text, other.#bytes, 0, other.#length);
    } else {
      this.set(other.#hash, other.#shard, other.#text);
    }
  }
}

/** A place of the table. The tenant that takes it over inherits its weight, as in the Space-Saving algorithm. */
class Place {
  #id = 0;
  #database = "";
  #user = "";
  /** Undefined: the tenant is a shard key. */
  #session: SessionName | undefined;
  #key: TenantKey | undefined;
  #weightMs = 0;
  #calls = 0;
  #errors = 0;
  #rows = 0;
  #totalMs = 0;
  #query = 0;
  #queryLeadMs = 0;

  get weightMs(): number {
    return this.#weightMs;
  }

  get totalMs(): number {
    return this.#totalMs;
  }

  get isUsed(): boolean {
    return this.#calls > 0;
  }

  has(id: number): boolean {
    return this.#id === id && this.#calls > 0;
  }

  giveTo(id: number, { database, user }: Account, name: TenantKey | SessionName): void {
    this.#id = id;
    this.#database = database;
    this.#user = user;
    if (name instanceof TenantKey) {
      this.#session = undefined;
      this.#key ??= new TenantKey();
      this.#key.copy(name);
    } else {
      this.#session = name;
    }
    this.#calls = this.#errors = this.#rows = this.#totalMs = this.#queryLeadMs = 0;
  }

  add(fingerprint: number, ms: number, rows: number, failed: boolean): void {
    this.#calls++;
    this.#errors += failed ? 1 : 0;
    this.#rows += rows;
    this.#totalMs += ms;
    this.#weightMs += ms;
    // A majority vote, weighted by time.
    this.#queryLeadMs += fingerprint === this.#query ? ms : -ms;
    if (this.#queryLeadMs < 0 || this.#calls === 1) {
      this.#query = fingerprint;
      this.#queryLeadMs = Math.abs(this.#queryLeadMs);
    }
  }

  get usage(): TenantUsage {
    const session = this.#session;
    const key = session === undefined ? this.#key : undefined;
    const isClient = session?.setting === null;
    return {
      id: this.#id,
      kind: session === undefined ? "key" : isClient ? "client" : "setting",
      database: this.#database,
      key: key?.text ?? session?.setting ?? null,
      shard: key?.shard ?? null,
      user: isClient ? this.#user : null,
      application: isClient ? session.application : null,
      calls: this.#calls,
      errors: this.#errors,
      rows: this.#rows,
      totalMs: this.#totalMs,
      query: this.#query,
      queryLeadMs: this.#queryLeadMs,
    };
  }

  clear(): void {
    this.#calls = this.#weightMs = 0;
  }
}

export class Tenants {
  /** A fleet's gateway has a table for each of its databases, and most of them need only one place. */
  readonly #sets = new Map<number, Place[]>();

  /** A statement belongs to its shard key, or else to what the session's settings say. */
  add(
    account: Account,
    of: TenantKey | TenantSettings,
    fingerprint: number,
    ms: number,
    rows: number,
    failed: boolean,
  ): void {
    const name = of instanceof TenantKey ? of : sessionNameOf(of);
    const isClient = !(name instanceof TenantKey) && name.setting === null;
    const id = Math.imul(name.hash ^ account.mark, 0x9e3779b1) ^ (isClient ? account.userMark : 0);
    this.#placeOf(id, account, name).add(fingerprint, ms, rows, failed);
  }

  #placeOf(id: number, account: Account, name: TenantKey | SessionName): Place {
    const number = id >>> (32 - setBits);
    let set = this.#sets.get(number);
    if (set === undefined) {
      set = [new Place()];
      this.#sets.set(number, set);
    }
    let lightest = set[0] as Place;
    for (const place of set) {
      if (place.has(id)) {
        return place;
      }
      if (place.weightMs < lightest.weightMs || !place.isUsed) {
        lightest = place;
      }
    }
    if (lightest.isUsed && set.length < ways) {
      lightest = new Place();
      set.push(lightest);
    }
    lightest.giveTo(id, account, name);
    return lightest;
  }

  /** Returns the heaviest ones, and begins anew. */
  report(limit: number): TenantUsage[] {
    const used = [...this.#sets.values()].flat().filter(({ isUsed }) => isUsed);
    const heaviest = used.sort((one, other) => other.totalMs - one.totalMs).slice(0, limit);
    const usages = heaviest.map(({ usage }) => usage);
    for (const place of used) {
      place.clear();
    }
    return usages;
  }
}
