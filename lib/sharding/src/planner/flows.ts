/**
 * Which keys can matter to a statement.
 *
 * A column is *limited* to some values if the statement gives the same result without the rows that have other values
 * there, on any data. Then the column can be taken to hold only those values, or NULL. A *flow* says that a column is
 * limited to what its sources are limited to. Each flow is sound by itself, so their order doesn't matter.
 */
import { type KeyType, nullKeyHash } from "../key-hash.ts";
import { type Hashes, hashesOfArrayText, hashOfText } from "../key-values.ts";

/** `type`: from a cast, or of a number. Without one, it takes the type of what it meets. `list`: an array of values. */
export type Constant = {
  readonly type: KeyType | null;
  readonly list: boolean;
  /** NULL stands for the null key, instead of matching no row. */
  readonly nullIsKey?: true;
} & (
  | { readonly kind: "literal"; readonly text: string | null }
  | { readonly kind: "parameter"; readonly number: number }
);

export type Column = {
  readonly kind: "column";
  /** Columns are numbered as they are met. So those of a join, or of a query, have a span of numbers. */
  readonly number: number;
  /** "constant": a subquery makes it of constants. Null: nothing flows through it. */
  readonly type: KeyType | "constant" | null;
  readonly owner?: Owner;
};

/** Of a column with the values of an id, see `ShardedTable`. `key`: of the rows that have its value. */
export type Owner = { readonly id: string; readonly key: Column; readonly stored?: StoredColumn };

/** The column of a table that the statement reads, and not one that it computes from that. */
export type StoredColumn = { readonly table: string; readonly column: string };

export type Source = Column | Constant;
export type Flow = { readonly into: Column; readonly from: readonly Source[] };

export const nullConstant: Constant = { kind: "literal", text: null, type: null, list: false };

/** The key of the rows that have none, or that follow no parent. */
export const nullKey: Constant = { ...nullConstant, nullIsKey: true };

/** In the place of the key to which row-level security confines the statement, see policies.ts. */
export const policyKey: Constant = { ...nullConstant };

export function hashesOfLiteral(constant: Constant & { kind: "literal" }, type: KeyType): Hashes {
  const { text, list } = constant;
  if (text === null) {
    return constant.nullIsKey ? [nullKeyHash] : [];
  }
  if (list) {
    return hashesOfArrayText(type, text);
  }
  const hash = hashOfText(type, text);
  return hash === undefined ? undefined : [hash];
}

export function fits(constant: Constant, type: KeyType): boolean {
  return (
    (constant.type ?? type) === type &&
    (constant.kind === "parameter" || hashesOfLiteral(constant, type) !== undefined)
  );
}

/** Only between equal types do equal values have equal hashes. */
function connects(source: Source, { type }: Column): boolean {
  if (type === null) {
    return false;
  }
  return source.kind === "column"
    ? source.type === type || source.type === "constant"
    : type === "constant" || fits(source, type);
}

/** The keys of these sources, if all have the values of this id. */
function keysOf(sources: readonly Source[], id: string | undefined): Column[] | undefined {
  const keys = sources.flatMap((each) =>
    each.kind === "column" && each.owner && each.owner.id === id ? [each.owner.key] : [],
  );
  return keys.length > 0 && keys.length === sources.length ? keys : undefined;
}

/** Fewer keys are more likely on one shard. A list may have any number of them. */
function weightOf(constants: ReadonlySet<Constant>): number {
  let weight = 0;
  for (const { list } of constants) {
    weight += list ? 1_000 : 1;
  }
  return weight;
}

export class Flows {
  readonly #flows: Flow[] = [];
  readonly #spend: (steps: number) => void;
  /** Key columns that are null only if the stored row's key is. An outer join takes out those for which it makes up nulls. */
  readonly nullableKeys = new Set<Column>();
  #columns = 0;

  /** `spend`: throws if the statement takes too long. */
  constructor(spend: (steps: number) => void) {
    this.#spend = spend;
  }

  /** The number that the next column gets. */
  get next(): number {
    return this.#columns;
  }

  column(type: Column["type"], owner?: Owner): Column {
    return { kind: "column", number: this.#columns++, type, ...(owner && { owner }) };
  }

  /** A column that has no other values than its sources. */
  madeOf(type: Column["type"], from: readonly Source[]): Column {
    const id = from[0]?.kind === "column" ? from[0].owner?.id : undefined;
    const keys = keysOf(from, id);
    const into = this.column(
      type,
      keys && { id: id as string, key: this.madeOf(keys[0]?.type ?? null, keys) },
    );
    this.#keep({ into, from });
    return into;
  }

  /** A column of constants may have any type, so no comparison says anything about it. Equal ids have equal keys. */
  add(flow: Flow): void {
    const { into, from } = flow;
    if (into.type === "constant") {
      return;
    }
    this.#keep(flow);
    const keys = keysOf(from, into.owner?.id);
    if (into.owner !== undefined && keys !== undefined && from.every((source) => connects(source, into))) {
      this.#keep({ into: into.owner.key, from: keys });
    }
  }

  #keep(flow: Flow): void {
    if (flow.from.every((source) => connects(source, flow.into))) {
      this.#flows.push(flow);
    }
  }

  /** For each column that is limited: the fewest constants that were found for it. */
  limits(): ReadonlyMap<Column, ReadonlySet<Constant>> {
    const limits = new Map<Column, ReadonlySet<Constant>>();
    this.#untilSettled(({ into, from }) => {
      const found = new Set<Constant>();
      for (const source of from) {
        const constants = source.kind === "column" ? limits.get(source) : [source];
        if (constants === undefined) {
          return false;
        }
        this.#spend("size" in constants ? constants.size : 1);
        for (const constant of constants) {
          if (source.type === "constant" && !connects(constant, into)) {
            return false;
          }
          found.add(constant);
        }
      }
      const before = limits.get(into);
      const better = before === undefined || weightOf(found) < weightOf(before);
      if (better) {
        limits.set(into, found);
      }
      return better;
    });
    return limits;
  }

  /** The columns that are limited to the values of these, whatever those are. */
  following(...first: readonly Column[]): ReadonlySet<Column> {
    const reached = new Set(first);
    this.#untilSettled(({ into, from }) => {
      const follows =
        !reached.has(into) && from.every((source) => source.kind === "column" && reached.has(source));
      if (follows) {
        reached.add(into);
      }
      return follows;
    });
    return reached;
  }

  /** Limits only shrink, so this ends. */
  #untilSettled(changes: (flow: Flow) => boolean): void {
    for (let changed = true; changed;) {
      changed = false;
      for (const flow of this.#flows) {
        this.#spend(flow.from.length);
        changed = changes(flow) || changed;
      }
    }
  }
}
