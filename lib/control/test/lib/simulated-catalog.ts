/** What the databases of a simulated shard have committed or prepared. It is plain data, so that it can be saved. */
import { randomInt } from "node:crypto";

export type Database = {
  /** The sections of a dump that it has, in the order in which they were restored. */
  definitions: string[];
  /** How often the rows of its reference table were written. */
  references: number;
  /** The shard's own name, if the database is sharded. */
  shard?: string;
  /** The system identifiers of the shards in its map, by their names. */
  map: Record<string, string>;
  /** The versions of its added extensions. */
  extensions: Record<string, string>;
  /** It was made for shards that have yet to join, and refuses applications. */
  isWaiting?: boolean;
};

/** The columns that a transaction has written. */
export type Changes = Partial<Database>;

export type Catalog = {
  readonly identifier: string;
  readonly databases: Record<string, Database>;
  /** By their names. */
  readonly prepared: Record<string, { readonly database: string; readonly changes: Changes }>;
  /** The ids of the transactions on several shards that this one has decided to commit. */
  readonly decisions: string[];
};

export const dumpSections = ["pre-data", "post-data"];

export const emptyDatabase = (): Database => ({ definitions: [], references: 0, map: {}, extensions: {} });

export const newCatalog = (): Catalog => ({
  identifier: String(randomInt(1, 2 ** 47)),
  databases: { postgres: emptyDatabase(), app: emptyDatabase() },
  prepared: {},
  decisions: [],
});

export function finishPrepared({ databases, prepared }: Catalog, name: string, commits: boolean): void {
  const { database = "", changes } = prepared[name] ?? {};
  delete prepared[name];
  Object.assign(databases[database] ?? {}, commits ? changes : {});
}

/** Does what the resolvers do with the prepared transactions of a command that has died. */
export function resolveAll(catalogs: readonly Catalog[]): void {
  const decisions = catalogs.flatMap((catalog) => catalog.decisions);
  for (const catalog of catalogs) {
    for (const name of Object.keys(catalog.prepared)) {
      finishPrepared(catalog, name, decisions.includes(name.split(":")[1] ?? ""));
    }
  }
}
