/**
 * The changes of a table whose rows go where their parents go (`ParentFilter`). Each lane gets all of them. It keeps the new
 * rows whose parent it has, and changes the old ones that it has. Parents are written first. Pure.
 */
import pg from "pg";
import { identityOf, type Value } from "./pgoutput.ts";
import { type ParentFilter, type RowFilter, sqlName } from "./plan.ts";
import { Given, type Statement } from "./statements.ts";
import { carried, type Table } from "./tables.ts";

/** With more, the whole table is searched. */
const maxParents = 100_000;

export const depthOf = ({ filter }: Table): number => filter?.parent?.depth ?? 0;

/** `value`: an expression. */
export const hasParentSql = ({ target, column }: ParentFilter, value: string): string =>
  `exists (select from only ${sqlName(target)} p where p.${pg.escapeIdentifier(column)} operator(pg_catalog.=) ${value})`;

/**
 * In the middle of a source's transaction a parent may be yet to come. So the lane takes all new rows, and removes those
 * without a parent before it commits. This remembers their parents.
 */
export class Unsure {
  readonly table: Table;
  /** Undefined: there are too many. */
  #parents: Map<string, Value> | undefined = new Map();

  constructor(table: Table) {
    this.table = table;
  }

  add(parents: readonly Value[]): void {
    for (const parent of parents.filter((each) => each !== undefined)) {
      this.#parents?.set(identityOf(parent), parent);
    }
    this.#parents = (this.#parents?.size ?? 0) > maxParents ? undefined : this.#parents;
  }

  get removal(): Statement {
    const { target, filter } = this.table;
    const { column, parent } = filter as Required<RowFilter>;
    const own = `t.${pg.escapeIdentifier(column)}`;
    const sql = `delete from only ${target.name} t where age(t.xmin) <= 0 and not ${hasParentSql(parent, own)}`;
    if (this.#parents === undefined) {
      return { text: sql, values: [] };
    }
    const given = new Given([...this.#parents.values()]);
    const value = carried(
      target,
      column,
      given.column((each) => each),
    );
    const type = target.columns.find(({ name }) => name === column)?.type;
    return given.lookUp((u) => `${sql} and ${own} in (select ${value}::${type} from ${u})`);
  }
}
