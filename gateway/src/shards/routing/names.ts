/** What names mean in a sharded session: its map, its search path and its temporary tables. And where it aims by hand. */
import type { LoadedMap, ShardName } from "@quorate/sharding";
import type { Pool } from "../../backend/pool.ts";
import { quoteName, type Reported } from "../../backend/settings.ts";
import { pins } from "../../facts/statement-facts.ts";
import { failure } from "../connections/messages.ts";
import type { Guards, ShardSessions } from "../connections/shard-sessions.ts";
import type { Transaction } from "../transactions/transaction.ts";
import type { Transactions } from "../transactions/transactions.ts";
import type { Catalog } from "./catalog.ts";
import { askMap } from "./map-reading.ts";
import type { Scope } from "./statements.ts";

/** The server knows best: it leaves out schemas that the role may not use. */
const pathSql = "SELECT pg_catalog.unnest(pg_catalog.current_schemas(false))";
const isTemporary = "OPERATOR(pg_catalog.=) pg_catalog.pg_my_temp_schema()";
const temporarySql = `SELECT relname FROM pg_catalog.pg_class WHERE relnamespace ${isTemporary}`;

/** pg_proc has no index by schema, but pg_depend has. */
const withFunctionsSql = `SELECT relname, NULL FROM pg_catalog.pg_class WHERE relnamespace ${isTemporary}
  UNION SELECT NULL, p.proname FROM pg_catalog.pg_depend d JOIN pg_catalog.pg_proc p
    ON d.objid OPERATOR(pg_catalog.=) p.oid AND d.classid OPERATOR(pg_catalog.=) p.tableoid
  WHERE d.refclassid OPERATOR(pg_catalog.=) 'pg_catalog.pg_namespace'::pg_catalog.regclass AND d.refobjid ${isTemporary}`;

/** What one transaction sees and others don't. */
type Own = {
  readonly transaction: Transaction;
  map?: LoadedMap;
  /** Definitions have changed since `map` was read. */
  outdated?: boolean;
  scope?: { readonly key: string; readonly scope: Scope } | undefined;
};

type Temporary = {
  readonly names: ReadonlySet<string>;
  readonly functions: readonly string[];
  /** They were found in this one, whose end may drop some. */
  readonly transaction: Transaction | undefined;
  scope?: { readonly without: Scope; readonly scope: Scope };
};

/** The last scope that other sessions may have, too, and what it was found by. */
type Usual = { readonly scope: Scope; readonly settlings: number; readonly told: Reported };

/** Plans last as long as their scope, so each scope has only one of these. */
const scopesWithoutIds = new WeakMap<Scope, Scope>();

function withoutIds(scope: Scope): Scope {
  const known = scopesWithoutIds.get(scope) ?? { ...scope, withoutIds: true };
  scopesWithoutIds.set(scope, known);
  return known;
}

/** What names mean in a function that makes a call. */
type CallersNames = {
  readonly path: readonly string[];
  /** The temporary tables that its statement names. */
  readonly temporary: readonly string[];
  /** It couldn't list those, so all of the session's count. */
  readonly seesAll: boolean;
};

const scopesOfCalls = new WeakMap<LoadedMap, Map<string, Scope>>();
const maxScopesOfCalls = 100;

function scopeOfCall(map: LoadedMap, { path, temporary }: CallersNames): Scope {
  const scopes = scopesOfCalls.get(map) ?? new Map<string, Scope>();
  const key = JSON.stringify([path, temporary]);
  const scope = scopes.get(key) ?? {
    map,
    searchPath: path.map((name) => name.replace(/^pg_temp_\d+$/, "pg_temp")),
    madeOf: key.toLowerCase(),
    ...(temporary.length > 0 && { temporary: new Set(temporary) }),
  };
  void (scopes.size >= maxScopesOfCalls && scopes.clear());
  scopesOfCalls.set(map, scopes.set(key, scope));
  return scope;
}

export type NamesParts = {
  readonly catalog: Catalog;
  readonly pool: Pool;
  readonly shardSessions: ShardSessions;
  readonly transactions: Transactions;
  /** quorate.shard at the login. */
  readonly aim: ShardName | undefined;
};

export class Names {
  readonly #parts: NamesParts;
  #own: Own | undefined;
  #temporary: Temporary | "unknown" | undefined;
  #aim: ShardName | undefined;
  #usual: Usual | undefined;
  #seededOn: ShardName | undefined;
  #caller: CallersNames | undefined;
  #hasHiddenTables = false;

  constructor(parts: NamesParts) {
    this.#parts = parts;
    this.#aim = parts.aim;
  }

  /** The newest that the worker knows. */
  get map(): LoadedMap {
    const { map } = this.#parts.catalog;
    if (map === undefined) {
      throw failure({
        code: "57P01",
        message: "this database isn't sharded any more",
        hint: "Connect again.",
      });
    }
    return map;
  }

  #ownOf(transaction: Transaction): Own {
    if (this.#own?.transaction !== transaction) {
      this.#own = { transaction };
    }
    return this.#own;
  }

  /** A statement of the transaction has changed definitions, or the search path or role. */
  changed(transaction: Transaction, what: "defines" | "names"): void {
    const own = this.#ownOf(transaction);
    transaction.marks.add(what);
    own.scope = undefined;
    own.outdated ||= what === "defines";
  }

  /** After ROLLBACK TO. */
  rolledBack(transaction: Transaction): void {
    this.#own = { transaction, outdated: transaction.marks.has("defines") };
    if (typeof this.#temporary === "object" && this.#temporary.transaction === transaction) {
      this.temporaryMayChange();
    }
  }

  temporaryMayChange(): void {
    this.#temporary = "unknown";
  }

  async inCall<Result>(caller: CallersNames, run: () => Promise<Result>): Promise<Result> {
    const outer = this.#caller;
    this.#caller = caller;
    return run().finally(() => {
      this.#caller = outer;
    });
  }

  /** `usesRows`: else the statement can do without the definitions that its own transaction has made. */
  async scope(usesRows: boolean): Promise<Scope> {
    const { catalog, pool, shardSessions, transactions } = this.#parts;
    const transaction = transactions.current;
    if (transaction === undefined) {
      this.#own = undefined;
      await shardSessions.settle();
    }
    catalog.poll(pool);
    const own = this.#own?.transaction === transaction ? this.#own : undefined;
    if (own?.outdated === true && usesRows) {
      const home = await transactions.visit(shardSessions.home);
      // Not since its own map: all definitions of a transaction have one version.
      own.map = await askMap(async (sql) => (await home.ask(sql))[0]?.[0], catalog.map);
      own.outdated = false;
    }
    const map = own?.map ?? this.map;
    if (this.#caller !== undefined) {
      const known = scopeOfCall(map, this.#caller);
      const scope = transaction?.marks.has("apart") === true ? withoutIds(known) : known;
      const withAll = await this.#withTemporary(scope); // for `hiddenTables`
      return this.#caller.seesAll ? withAll : scope;
    }
    if (shardSessions.spec.baseline?.isConfirmed === false) {
      await this.#askPath(); // any request replaces outdated defaults, which the key below depends on
    }
    const [{ settlings }, { told }] = [shardSessions, shardSessions.last.session.settings];
    const path = told.get("search_path");
    const { identity, settings, spec } = shardSessions;
    const role = spec.baseline?.defaults?.values.get("role");
    const key = [pool.account.user, role, identity, path, settings.parseKey].join("\0");
    let scope = own === undefined ? catalog.scope(key) : own.scope?.key === key ? own.scope.scope : undefined;
    if (scope?.map !== map) {
      scope = { map, searchPath: await this.#askPath(), madeOf: key.toLowerCase() };
      if (own === undefined) {
        catalog.keep(key, scope);
      } else {
        own.scope = { key, scope };
      }
    }
    this.#usual = own === undefined ? { scope, settlings, told } : undefined;
    return this.#withTemporary(transaction?.marks.has("apart") === true ? withoutIds(scope) : scope);
  }

  /**
   * After `scope`: a guard with the session's temporary objects, so that code away from home doesn't miss them, or take
   * permanent tables for them. See extension/src/sharding/session/hidden_tables.c.
   */
  hiddenTables(): Guards | undefined {
    if (typeof this.#temporary !== "object") {
      return undefined;
    }
    const hidden = [...this.#temporary.names, ...this.#temporary.functions.map((name) => `(${name}`)];
    this.#hasHiddenTables ||= hidden.length > 0;
    return this.#hasHiddenTables
      ? { "quorate_sharding.hidden_tables": hidden.map(quoteName).join() }
      : undefined;
  }

  /** setseed() has run there. */
  noteSeed(shard: ShardName): void {
    this.#seededOn = shard;
  }

  /** A guard with the shard that has the session's seeded generator, see extension/src/sharding/calls/seeds.c. */
  seed(): Guards | undefined {
    const { home, homeBranch } = this.#parts.shardSessions;
    // No shard tells of SET seed.
    const shard = this.#seededOn ?? (((homeBranch?.pinning.pins ?? 0) & pins.seed) === 0 ? undefined : home);
    return shard === undefined ? undefined : { "quorate_sharding.seeded_on": shard };
  }

  async #askPath(): Promise<string[]> {
    const { transactions } = this.#parts;
    const rows = await (await transactions.visit(transactions.atHand)).ask(pathSql);
    return rows.map(([name]) => (name ?? "").replace(/^pg_temp_\d+$/, "pg_temp"));
  }

  /**
   * The search path has only schemas that the role may use. That can change without the map: by a membership that is
   * granted in another database, or by a function that takes another role.
   */
  async confirm(scope: Scope): Promise<Scope> {
    const searchPath = this.#caller === undefined ? await this.#askPath() : scope.searchPath;
    return searchPath.join("\0") === scope.searchPath.join("\0") ? scope : { ...scope, searchPath };
  }

  /** What `scope` would give, if nothing has changed since, and the session has no role, aim, seed or temporary table. */
  get usualScope(): Scope | undefined {
    const { catalog, shardSessions, pool } = this.#parts;
    const usual = this.#usual;
    catalog.poll(pool);
    const holds =
      usual !== undefined &&
      usual.scope.map === catalog.map &&
      usual.settlings === shardSessions.settlings &&
      usual.told === shardSessions.last.session.settings.told &&
      shardSessions.identity === undefined &&
      this.#temporary === undefined &&
      this.seed() === undefined &&
      this.aim === undefined;
    return holds ? usual.scope : undefined;
  }

  async #withTemporary(without: Scope): Promise<Scope> {
    const { shardSessions, transactions } = this.#parts;
    const transaction = transactions.current;
    let known = this.#temporary;
    // A function may have made them: then home's shard session has found them, and is pinned.
    const pinned = shardSessions.all.some(({ session }) => (session.branch.pinning.pins & pins.temp) !== 0);
    if (known === undefined && !pinned) {
      return without;
    }
    if (typeof known !== "object" || (known.transaction ?? transaction) !== transaction) {
      const shardSession = await transactions.visit(shardSessions.home);
      const objects = await shardSession.ask(withFunctionsSql);
      const names = new Set(objects.flatMap(([table]) => table ?? []));
      const functions = objects.flatMap(([, name]) => name ?? []);
      // Such a name is then sent home, and fails there. Else it would mean the real table on the other shards.
      const away = transaction?.marks.has("temporary away") === true ? transaction.workers : [];
      for (const each of away) {
        for (const [name] of await each.ask(temporarySql)) {
          names.add(name ?? "");
        }
      }
      const isOwn = away.length > 0 || transaction?.members.has(shardSession) === true;
      known = { names, functions, transaction: isOwn ? transaction : undefined };
      this.#temporary =
        objects.length === 0 && !pinned && known.transaction === undefined ? undefined : known;
    }
    if (known.names.size === 0) {
      return without;
    }
    if (known.scope?.without !== without) {
      known.scope = { without, scope: { ...without, temporary: known.names } };
    }
    return known.scope.scope;
  }

  // --- quorate.shard

  get aim(): ShardName | undefined {
    const entry = this.#parts.transactions.current?.log.findLast((each) => each.kind === "aim");
    return entry === undefined ? this.#aim : entry.shard;
  }

  /** Undefined: back to that of the login. The empty name: none. */
  aimAt(name: string | undefined, local: boolean): void {
    const shard = name === undefined ? this.#parts.aim : name || undefined;
    checkShard(this.map, shard);
    const transaction = this.#parts.transactions.current;
    transaction?.add({ kind: "aim", shard, local });
    if (transaction === undefined && !local) {
      this.#aim = shard;
    }
  }

  committed({ log }: Transaction): void {
    const entry = log.findLast((each) => each.kind === "aim" && !each.local);
    if (entry?.kind === "aim") {
      this.#aim = entry.shard;
    }
  }
}

export function checkShard({ shards }: LoadedMap, shard: ShardName | undefined): void {
  if (shard !== undefined && !shards.some(({ name }) => name === shard)) {
    throw failure({
      code: "22023",
      message: `invalid value for parameter "quorate.shard": "${shard}"`,
      hint: `Available values: ${shards.map(({ name }) => name).join(", ")}.`,
    });
  }
}
