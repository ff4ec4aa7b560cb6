/**
 * Whether the firings of a statement trigger on several shards together do what its one firing on one server does. See
 * extension/src/sharding/callers/statement_triggers.c. Pure.
 */
import type { ShardName } from "@quorate/sharding";

export type Firing = {
  readonly shard: ShardName;
  /** False: its transition tables were empty. */
  readonly hasRows: boolean;
  /** "rows", "keys", "whole" or "once", as `Need` in that file. */
  readonly need: string;
  /** A hash of the answers to its tests with EXISTS. */
  readonly answers: string;
  /** A hash of its notifications, or "0". */
  readonly sent: string;
  /** It has raised a notice, which may describe its transition tables. */
  readonly hasNoticed: boolean;
};

/** `text`: the report "firing", without that word. Returns the trigger's name, too. */
export function readFiring(shard: ShardName, text: string): [string, Omit<Firing, "hasNoticed">] {
  const [rows, need = "", answers = "", sent = "", ...name] = text.split(" ");
  return [name.join(" "), { shard, hasRows: rows === "1", need, answers, sent }];
}

const countOf = (values: readonly string[]): number => new Set(values).size;

/** `announced`: the shard of each firing that was announced. */
export function actAsOne(announced: readonly ShardName[], firings: readonly Firing[]): boolean {
  // A firing that isn't reported may have done anything.
  const isComplete = [...Map.groupBy(announced, (shard) => shard)].every(
    ([shard, { length }]) => firings.filter((each) => each.shard === shard).length >= length,
  );
  // A transaction delivers equal notifications once.
  const senders = firings.filter(({ hasRows, sent }) => hasRows || sent !== "0");
  const tellsOfNoRows = firings.some(({ hasRows, hasNoticed }) => !hasRows && hasNoticed);
  if (!isComplete || tellsOfNoRows || countOf(senders.map(({ sent }) => sent)) > 1) {
    return false;
  }
  const counted = firings.filter(({ hasRows, need }) => hasRows || need === "once");
  const hasWholeKeys = countOf(counted.map(({ shard }) => shard)) === counted.length;
  return (
    counted.length <= 1 ||
    (counted.every(({ need }) => need === "rows" || (need === "keys" && hasWholeKeys)) &&
      countOf(counted.map(({ answers }) => answers)) === 1)
  );
}
