/** What a statement needs of the shard that runs it, collected while it is read. */
import type { FuncCall, RangeVar } from "libpg-query";
import type { Group, Relation, Routine, ShardMap, ShardName } from "../map.ts";
import type { Refusal, RefusalId } from "../refusals.ts";
import { type Column, type Flow, Flows, policyKey, type Source } from "./flows.ts";
import type { Scope } from "./names.ts";

/** What names mean in a session. */
export type Setting = {
  readonly map: ShardMap;
  /** With the user's name in place of `"$user"`. */
  readonly searchPath: readonly string[];
  /** The session's temporary relations. They are at home, and hide others. */
  readonly temporary?: ReadonlySet<string>;
  /** The shard that runs the statement asks home for snapshots and for the xmin of reference tables. */
  readonly withoutHome?: boolean;
  /** The open transaction may have rows with one id on several shards, because it has put off the check of a foreign key. */
  readonly withoutIds?: boolean;
  /** The open transaction may have created or changed a sequence, whose values other shards must then ask home for. */
  readonly withoutBlocks?: boolean;
  /** Row-level security confines these tables to one key, see policies.ts. */
  readonly pinned?: ReadonlySet<Relation>;
};

/** The rows with this key must be on the shard, or belong there. `otherwise`: what to say if the key isn't known. */
export type KeyNeed = {
  readonly group: Group;
  readonly column: Column;
  readonly otherwise: Refusal;
  /** It is the key of new rows, and may be null. */
  readonly nullIsKey?: true | undefined;
};

export type Found = { readonly schema: string; readonly relation: Relation };

/** Ends the reading of a statement. `planStatement` makes a plan of it. */
export class Refused extends Error {
  readonly refusal: Refusal;

  constructor(id: RefusalId, name: string) {
    super(id);
    this.refusal = { id, name };
  }
}

/** Stars and WITH queries multiply what a short text stands for. */
const maxSteps = 500_000;

export type Trait =
  /** Two shards with the same rows might compute different results. */
  | "varies"
  /** The same, for something that one server would compute only once for all rows. */
  | "varies once"
  /** It uses a value that each shard has of its own, such as a system column or the ID of its transaction. */
  | "of branch"
  /** It compares the ctid of rows with each other, which means something only among the rows of one shard. */
  | "compares ctid"
  /** It calls a function that isn't declared. */
  | "own code"
  | "declared code"
  /** It takes or gives the id of an object. Only those of types are the same on all shards. */
  | "object ids"
  /** It uses something that only home has, and that is no single table. */
  | "at home"
  /** It uses a number of home, which another shard can ask for, too. */
  | "prefers home"
  | "locks"
  /** It locks rows of a sharded table together with rows that only one shard has, or may lock. */
  | "locks apart"
  | "sets"
  /** Its own text calls set_config for a setting that the other shards can take over afterwards. */
  | "sets own"
  /** It writes through a view whose trigger, rules, CHECK OPTION or security barrier may read rows that no piece would fetch. */
  | "rewritten"
  | "changes map"
  | "reads reference"
  | "reads temporary";

export class Needs {
  readonly setting: Setting;
  readonly flows = new Flows((steps) => this.spend(steps / 10));
  readonly keys: KeyNeed[] = [];
  /** With the name of something that is only there. */
  readonly places = new Map<ShardName, string>();
  /** The tables that the statement writes, also in WITH. `isMain`: not there. `newKey`: of the rows of an INSERT. */
  readonly written: {
    readonly name: string;
    readonly relation: Relation | undefined;
    isMain?: true;
    newKey?: Column;
  }[] = [];
  /** The names of the tables that it reads, also through views. */
  readonly read = new Set<string>();
  /** The functions that it calls, also through views. */
  readonly calls: { readonly call: FuncCall; readonly scope: Scope }[] = [];
  readonly traits = new Set<Trait>();
  /** The references to ctid that are only compared with other ones. */
  readonly comparedCtids = new Set<unknown>();
  /** Calls and columns whose values only the client gets, or that do no harm for another reason (system-columns.ts). */
  readonly onlyShown = new Set<unknown>();
  /** How many tables have been read under FOR UPDATE that are sharded, and how many that need a place. */
  readonly tables = { locked: 0, placed: 0 };
  /** A reference table under FOR UPDATE. */
  lockedCopy: string | undefined;
  /** Nothing but that lock has given it a place. */
  onlyLocksAtHome = false;
  /** The client's own SELECT, UPDATE or DELETE, if that is the whole statement. */
  main: unknown;
  /** What the WHERE of `main` demands. Empty if it can give a row although none passes, as an aggregate does. */
  named: readonly Flow[] = [];
  /** What that WHERE demands in the other case. */
  namedInTotal: readonly Flow[] = [];
  /** What the WHERE of each other query demands. */
  readonly namedInside: Flow[] = [];
  /** What UPDATE sets the key to. Often that is the key which the row has already. */
  assignedKey: Source | undefined;
  /** How many calls have been read that may be aggregates. */
  aggregates = 0;
  #steps = 0;
  #effects = 0;

  constructor(setting: Setting) {
    this.setting = setting;
  }

  /** How many volatile calls and locking clauses have been read. */
  get effects(): number {
    return this.#effects;
  }

  noteEffect(): void {
    this.#effects += 1;
  }

  /** `read`: of a subquery, or of a function or a sample in FROM. */
  computedOnce<T>(read: () => T): T {
    const keys = this.keys.length;
    const varied = this.traits.delete("varies");
    const result = read();
    // With a sharded table it is computed for each key, or the statement isn't spread anyway.
    if (this.traits.has("varies") && this.keys.length === keys) {
      this.traits.add("varies once");
    }
    if (varied) {
      this.traits.add("varies");
    }
    return result;
  }

  spend(steps: number): void {
    this.#steps += steps;
    if (this.#steps > maxSteps) {
      throw new Refused("too_complex", "this statement");
    }
  }

  atHome(name: string): void {
    this.places.set(this.setting.map.home, name);
    this.traits.add("at home");
  }

  prefersHome(name: string): void {
    if (this.setting.withoutHome !== true) {
      this.atHome(name);
      this.traits.add("prefers home");
    }
  }

  /** A key that the statement computes: of a new row, or for a function. Without sources it is unknown. */
  newKey(group: Group, from: readonly Source[] | undefined, otherwise: Refusal, nullIsKey?: true): Column {
    const column = from === undefined ? this.flows.column(group.type) : this.flows.madeOf(group.type, from);
    this.keys.push({ group, column, otherwise, nullIsKey });
    return column;
  }

  /** `key`: of the rows that the statement reads in this table, or inserts into it. */
  applyPolicies(table: Relation, key: Column): void {
    if (this.setting.pinned?.has(table) === true) {
      this.flows.add({ into: key, from: [policyKey] });
    }
  }

  /** Undefined: a catalog, a temporary table, or nothing at all. Home answers for those. */
  relation({ schemaname, relname = "" }: RangeVar, searchPath: readonly string[]): Found | undefined {
    const { map, temporary } = this.setting;
    const path = searchPath.includes("pg_temp") ? searchPath : ["pg_temp", ...searchPath];
    for (const schema of schemaname === undefined ? path : [schemaname]) {
      if (schema === "pg_temp" && temporary?.has(relname) === true) {
        this.traits.add("reads temporary");
        return undefined;
      }
      const relation = map.schemas.get(schema)?.relations.get(relname);
      if (relation !== undefined) {
        return { schema, relation };
      }
    }
    return undefined;
  }

  /** All that the name may mean. Which one it is depends on the types of the arguments. */
  routines(names: readonly string[], searchPath: readonly string[]): { schema: string; routine: Routine }[] {
    const [name = "", given] = names.toReversed();
    return [...new Set(given === undefined ? ["pg_catalog", ...searchPath] : [given])].flatMap((schema) => {
      const routine = this.setting.map.schemas.get(schema)?.routines.get(name);
      return routine === undefined ? [] : [{ schema, routine }];
    });
  }
}
