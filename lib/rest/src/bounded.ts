/** Aggregates over rows that fail as soon as the answer has too many bytes, so the server builds no larger one. */
import type { DatabaseError } from "./types.ts";

const mark = "the answer is too large at ";

/** Plain SQL can't raise an error, but a cast can fail. */
export const isTooLarge = ({ code, message }: Pick<DatabaseError, "code" | "message">): boolean =>
  code === "22P02" && message.includes(`"${mark}`);

/**
 * An item of `FROM` with the column `item`: that expression for each row of `from`, in their order. `text`: what an
 * item adds to the answer at least.
 */
export function boundedItems(item: string, from: string, maxBytes: number, text = "item::text"): string {
  const bytes = `sum(octet_length(${text})) OVER (ROWS UNBOUNDED PRECEDING)`;
  return (
    `(SELECT item FROM (SELECT item, ${bytes} AS bytes FROM (SELECT ${item} AS item FROM ${from} OFFSET 0) items) sized ` +
    `WHERE CASE WHEN bytes > ${maxBytes} THEN ('${mark}' || bytes::text)::boolean ELSE true END)`
  );
}

/** What `json_agg` makes of rows, from items that are their JSON. */
export const rowsJson = "('[' || coalesce(string_agg(item::text, ', ' || chr(10) || ' '), '') || ']')::json";
