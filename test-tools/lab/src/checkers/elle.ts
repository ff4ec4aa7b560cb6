/** Writes a history of appends and reads in the format that Jepsen's Elle takes for its check "list-append". */
import type { Append } from "./lists.ts";

/** A read has no values until it has been answered. */
export type Access =
  | { readonly list: number; readonly appends: number }
  | { readonly list: number; readonly reads: readonly number[] | undefined };

/** A transaction begins, or its client learns the outcome. After a doubtful outcome, that session has no other event. */
export type HistoryEvent = {
  readonly session: number;
  readonly kind: "begun" | Append["outcome"];
  readonly accesses: readonly Access[];
};

/** The events of one transaction that has read these lists. */
export function lastReadOf(
  session: number,
  lists: readonly number[],
  found: ReadonlyMap<number, readonly number[]>,
): HistoryEvent[] {
  const event = (kind: HistoryEvent["kind"], values?: typeof found): HistoryEvent => ({
    session,
    kind,
    accesses: lists.map((list) => ({ list, reads: values?.get(list) })),
  });
  return lists.length === 0 ? [] : [event("begun"), event("acknowledged", found)];
}

const types = { begun: "invoke", acknowledged: "ok", refused: "fail", doubtful: "info" } as const;

/** To Elle, a list that nobody has appended to is nil. */
function formatAccess(access: Access): string {
  if ("appends" in access) {
    return `[:append ${access.list} ${access.appends}]`;
  }
  return `[:r ${access.list} ${access.reads?.length ? `[${access.reads.join(" ")}]` : "nil"}]`;
}

/** Returns one line of EDN. `index` counts the events from 0. */
export function formatForElle(
  { session, kind, accesses }: HistoryEvent,
  index: number,
  atMs: number,
): string {
  const value = accesses.map(formatAccess).join(" ");
  const time = BigInt(Math.round(atMs * 1_000)) * 1_000n;
  return `{:index ${index}, :time ${time}, :process ${session}, :type :${types[kind]}, :f :txn, :value [${value}]}\n`;
}
