/** Finds the one relationship that an embedding names. */
import { Refusal } from "./errors.ts";
import type { Link } from "./links.ts";
import { nearest } from "./nearest.ts";
import type { Routine, Table } from "./schema.ts";

/** One link, or two through a junction table. */
type Keyed = { kind: "keyed"; target: Table; isToOne: boolean; link: Link; onward?: Link };
export type Relationship = Keyed | { kind: "computed"; target: Table; isToOne: boolean; routine: Routine };

function keyedOf(table: Table, schema: string): Keyed[] {
  const exposed = (links: Link[]): Link[] =>
    links.filter(({ target }) => target.schema === schema && !target.isPartition);
  return exposed(table.links).flatMap((link): Keyed[] => {
    const isInKey = (columns: string[]): boolean =>
      columns.every((column) => link.target.primaryKey.includes(column));
    const onwards =
      link.cardinality === "one-to-many" && isInKey(link.targetColumns)
        ? exposed(link.target.links).filter(
            (each) => each.cardinality === "many-to-one" && each.name !== link.name && isInKey(each.columns),
          )
        : [];
    return [
      { kind: "keyed", target: link.target, isToOne: link.cardinality !== "one-to-many", link },
      ...onwards.map(
        (onward): Keyed => ({ kind: "keyed", target: onward.target, isToOne: false, link, onward }),
      ),
    ];
  });
}

const isOnly = (columns: string[], name: string): boolean => columns.length === 1 && columns[0] === name;

function isNamed(
  table: Table,
  { target, link, onward }: Keyed,
  name: string,
  hint: string | undefined,
): boolean {
  if (onward !== undefined) {
    return target.name === name && (hint === undefined ? target !== table : hint === link.target.name);
  }
  if (target === table) {
    // The table's name means the rows that refer to this one. The column's name means the row referred to.
    return link.refers
      ? hint === undefined && isOnly(link.columns, name)
      : target.name === name && (hint === undefined || isOnly(link.targetColumns, hint));
  }
  if (hint !== undefined) {
    return (
      target.name === name &&
      (link.name === hint || isOnly(link.columns, hint) || isOnly(link.targetColumns, hint))
    );
  }
  return (
    target.name === name ||
    (!"vm".includes(target.kind) && (link.name === name || isOnly(link.columns, name)))
  );
}

function ambiguity(table: Table, name: string, found: Keyed[]): Refusal {
  const list = (owner: { name: string }, columns: string[]): string => `${owner.name}(${columns.join(", ")})`;
  const rank = ({ link, onward }: Keyed): number =>
    onward ? 3 : ["one-to-many", "many-to-one", "one-to-one"].indexOf(link.cardinality);
  const sorted = found.toSorted(
    (one, other) =>
      rank(one) - rank(other) ||
      Number(one.link.target.name > other.link.target.name) -
        Number(one.link.target.name < other.link.target.name),
  );
  const details = sorted.map(({ target, link, onward }) => ({
    cardinality: onward ? "many-to-many" : link.cardinality,
    embedding: `${table.name} with ${target.name}`,
    relationship: onward
      ? `${link.target.name} using ${list(link, link.targetColumns)} and ${list(onward, onward.columns)}`
      : `${link.name} using ${list(table, link.columns)} and ${list(target, link.targetColumns)}`,
  }));
  const choices = sorted.map(
    ({ target, link, onward }) => `'${target.name}!${onward ? link.target.name : link.name}'`,
  );
  return new Refusal(
    "PGRST201",
    `Could not embed because more than one relationship was found for '${table.name}' and '${name}'`,
    details,
    `Try changing '${name}' to one of the following: ${choices.join(", ")}. Find the desired relationship in the 'details' key.`,
  );
}

export function relationshipOf(
  table: Table,
  schema: string,
  name: string,
  hint: string | undefined,
): Relationship {
  const routine = table.functions.find(
    (each) => each.name === name && each.schema === schema && !each.isAggregate,
  );
  if (routine?.row !== undefined && routine.returns.relation !== null) {
    return {
      kind: "computed",
      target: routine.row,
      isToOne: !routine.returnsSet || routine.rows === 1,
      routine,
    };
  }
  const all = keyedOf(table, schema);
  const found = all.filter((each) => isNamed(table, each, name, hint));
  if (found.length > 1) {
    throw ambiguity(table, name, found);
  }
  if (found[0] !== undefined) {
    return found[0];
  }
  const meant = nearest(
    name,
    all.map(({ target }) => target.name),
    0.4,
  );
  const between = `between '${table.name}' and '${name}'`;
  throw new Refusal(
    "PGRST200",
    `Could not find a relationship ${between} in the schema cache`,
    `Searched for a foreign key relationship ${between}${hint === undefined ? "" : ` using the hint '${hint}'`} in the schema '${schema}', but no matches were found.`,
    meant === undefined || meant === name ? undefined : `Perhaps you meant '${meant}' instead of '${name}'.`,
  );
}
