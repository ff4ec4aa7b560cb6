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

/** For a new row that the lane has let pass. */
export const admitsSql = (parent: ParentFilter, value: string): string =>
  `(${value} is null or ${hasParentSql(parent, value)})`;

/** These values of the column that follows, as an expression for the relation of `given`. */
function parentsIn(given: Given<Value>, { target, filter }: Table): string {
  const { column } = filter as RowFilter;
  const type = target.columns.find(({ name }) => name === column)?.type;
  return `${carried(
    target,
    column,
    given.column((each) => each),
  )}::${type}`;
}

/**
 * A row may be deleted on one source, and made again with its id on another. Their streams run in any order, and nothing
 * tells the followers of the two apart. This finds a row if the changes with these parents may meet those of another source.
 */
export function findSharedParent(table: Table, parents: readonly Value[]): Statement | undefined {
  const ofOtherSource = table.filter?.parent?.ofOtherSource;
  if (ofOtherSource === undefined || parents.length === 0) {
    return undefined;
  }
  const given = new Given(parents);
  const condition = ofOtherSource(parentsIn(given, table));
  return given.lookUp((u) => `select from ${u} where ${condition} limit 1`);
}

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
    const sql = `delete from only ${target.name} t where age(t.xmin) <= 0 and ${own} is not null and not ${hasParentSql(parent, own)}`;
    if (this.#parents === undefined) {
      return { text: sql, values: [] };
    }
    const given = new Given([...this.#parents.values()]);
    const value = parentsIn(given, this.table);
    return given.lookUp((u) => `${sql} and ${own} in (select ${value} from ${u})`);
  }
}
