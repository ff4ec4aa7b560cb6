/** What a statement needs of the shard that runs it, collected while it is read. */
import type { RangeVar } from "libpg-query";
import type { Group, Relation, Routine, ShardMap, ShardName } from "../map.ts";
import type { Refusal, RefusalId } from "../refusals.ts";
import { type Column, Flows, type Source } from "./flows.ts";

/** What names mean in a session. */
export type Setting = {
  readonly map: ShardMap;
  /** With the user's name in place of `"$user"`. */
  readonly searchPath: readonly string[];
  /** The session's temporary relations. They are at home, and hide others. */
  readonly temporary?: ReadonlySet<string>;
};

/** The rows with this key must be on the shard, or belong there. `otherwise`: what to say if the key isn't known. */
export type KeyNeed = { readonly group: Group; readonly column: Column; readonly otherwise: Refusal };

export type Found = { readonly schema: string; readonly relation: Relation };

/** Ends the reading of a statement. `planStatement` makes a plan of it. */
export class Refused extends Error {
  readonly refusal: Refusal;

  constructor(id: RefusalId, name: string) {
    super(id);
    this.refusal = { id, name };
  }
}

/** WITH queries that use each other twice are analysed exponentially often. */
const mostRelations = 2_000;

export class Needs {
  readonly setting: Setting;
  readonly flows = new Flows();
  readonly keys: KeyNeed[] = [];
  /** With the name of something that is only there. */
  readonly places = new Map<ShardName, string>();
  /** The tables that the statement writes, also in WITH. */
  readonly written: { readonly name: string; readonly relation: Relation | undefined }[] = [];
  /** `varies`: two shards with the same rows might compute different results. `own code`: it calls an undeclared function. */
  readonly traits = new Set<"varies" | "own code" | "reads reference">();
  #relations = 0;

  constructor(setting: Setting) {
    this.setting = setting;
  }

  countRelation(): void {
    if (++this.#relations > mostRelations) {
      throw new Refused("too_complex", "this statement");
    }
  }

  atHome(name: string): void {
    this.places.set(this.setting.map.home, name);
  }

  /** A key that the statement computes: of a new row, or for a function. Without sources it is unknown. */
  newKey(group: Group, from: readonly Source[] | undefined, otherwise: Refusal): Column {
    const column = from === undefined ? this.flows.column(group.type) : this.flows.madeOf(group.type, from);
    this.keys.push({ group, column, otherwise });
    return column;
  }

  /** Undefined: a catalog, a temporary table, or nothing at all. Home answers for those. */
  relation({ schemaname, relname = "" }: RangeVar, searchPath: readonly string[]): Found | undefined {
    const { map, temporary } = this.setting;
    const path = searchPath.includes("pg_temp") ? searchPath : ["pg_temp", ...searchPath];
    for (const schema of schemaname === undefined ? path : [schemaname]) {
      if (schema === "pg_temp" && temporary?.has(relname) === true) {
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
