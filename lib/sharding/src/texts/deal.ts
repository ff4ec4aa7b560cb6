/** The rows of an INSERT, dealt out: for each shard a statement with the parameters that it uses. */
import { nullKeyHash } from "../key-hash.ts";
import { hashOfText, type Parameter } from "../key-values.ts";
import { type ShardName, shardOf } from "../map.ts";
import { keyIn, type SoleKey, withKey } from "../sole-key.ts";
import { type Insert, type Part, sqlTypes } from "./insert.ts";
import { sharesOf } from "./runs.ts";
import { quotedText } from "./tokens.ts";

export type Piece = {
  readonly shard: ShardName;
  readonly text: string;
  /** Their types must be named in Parse: alone, a piece might infer others. */
  readonly parameters: readonly Parameter[];
  readonly rows: number;
};

export type Deal = {
  readonly pieces: readonly Piece[];
  /** For each row of VALUES, the position of its piece. */
  readonly order: readonly number[];
  /** Of the keys that were drawn or computed. */
  readonly key?: SoleKey;
  /** Its pieces must run in their order, and a shard may have several. */
  readonly inRuns?: boolean;
};

type Row = { readonly parts: readonly Part[]; readonly key: string | null };

const maxParameters = 65_535;
const encoder = new TextEncoder();

function pieceOf(insert: Insert, shard: ShardName, rows: readonly Row[], all?: readonly Parameter[]): Piece {
  const type = sqlTypes[insert.group.type];
  const parameters: Parameter[] = [];
  const numbers = new Map<number, number>();
  // As parameters, drawn keys leave the text the same for the next time.
  const keysAreParameters = all !== undefined && all.length + rows.length <= maxParameters;
  const write = (part: Part, key: string | null): string => {
    if (typeof part === "string") {
      return part;
    }
    if (typeof part === "number") {
      const parameter = all?.[part - 1];
      if (parameter !== undefined && !numbers.has(part)) {
        numbers.set(part, parameters.push(parameter));
      }
      return `$${numbers.get(part) ?? part}`;
    }
    if (keysAreParameters) {
      const bytes = key === null ? null : encoder.encode(key);
      return `$${parameters.push({ typeOid: type.oid, binary: false, bytes })}`;
    }
    return key === null ? "NULL" : `${quotedText(key)}::${type.name}`;
  };
  const written = (parts: readonly Part[], key: string | null = null): string =>
    parts.map((part) => write(part, key)).join("");
  const text =
    written(insert.head) +
    rows.map(({ parts, key }) => written(parts, key)).join(", ") +
    written(insert.tail);
  return { shard, text, parameters, rows: rows.length };
}

/**
 * `shards`: of the route. `drawn`: what `insert.draw` gave. `parameters`: with the types that the server has resolved for
 * the whole statement; undefined in the simple protocol.
 */
export function dealRows(
  insert: Insert,
  shards: readonly (ShardName | { readonly draw: true })[],
  drawn: readonly (string | null)[],
  parameters: readonly Parameter[] | undefined,
  inRuns = false,
): Deal {
  const { group } = insert;
  if (insert.rows.length === 0) {
    return { pieces: [pieceOf(insert, shardOf(group, 0), [], parameters)], order: [] };
  }
  const wanted = shards.filter((shard) => typeof shard !== "string").length;
  if (
    shards.length !== insert.rows.length ||
    drawn.length !== wanted ||
    wanted !== (insert.draw?.count ?? 0)
  ) {
    throw new RangeError("the route or the drawn keys don't belong to this INSERT");
  }
  let used = 0;
  let sole: SoleKey;
  const rows = insert.rows.map((parts, row) => {
    const given = shards[row];
    const key = typeof given === "string" ? null : (drawn[used++] ?? null);
    // Every shard refuses a NULL.
    const hash = key === null ? nullKeyHash : (hashOfText(group.type, key) ?? 0);
    sole = withKey(sole, key === null ? undefined : keyIn(group, hash));
    return { parts, key, shard: typeof given === "string" ? given : shardOf(group, hash) };
  });
  const { shares, order } = sharesOf(
    rows.map(({ shard }) => shard),
    inRuns,
  );
  const pieces = shares.map((share) =>
    pieceOf(
      insert,
      share.shard,
      share.rows.map((row) => rows[row] as Row),
      parameters,
    ),
  );
  return { pieces, order, key: sole, inRuns };
}

/**
 * `returned`: the rows of RETURNING, for each piece. `numbers`: which of the piece's rows those are, from 1, if it has
 * skipped some (ON CONFLICT, a trigger).
 */
export function inOrderOfValues<Returned>(
  { order }: Deal,
  returned: readonly (readonly Returned[])[],
  numbers: readonly (readonly number[] | undefined)[] = [],
): Returned[] {
  const [passed, taken] = [returned.map(() => 0), returned.map(() => 0)];
  const rows = order.flatMap((piece) => {
    const [number, at] = [(passed[piece] ?? 0) + 1, taken[piece] ?? 0];
    const isReturned = (numbers[piece]?.[at] ?? number) === number;
    [passed[piece], taken[piece]] = [number, at + Number(isReturned)];
    return isReturned ? (returned[piece]?.slice(at, at + 1) ?? []) : [];
  });
  return rows.concat(returned.flatMap((own, piece) => own.slice(taken[piece])));
}
