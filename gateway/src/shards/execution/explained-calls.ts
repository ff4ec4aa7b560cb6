/** `EXPLAIN ANALYZE` says how many statements its functions and triggers have run on other shards. Only the gateway knows that. */
import { dataRow } from "@quorate/wire/build.ts";
import { readRow } from "@quorate/wire/data-row.ts";

/** The formats JSON, YAML and XML, each of which is one row. */
const formats: readonly (readonly [RegExp, (calls: number) => string])[] = [
  [/^ {4}(?="Execution Time": )/m, (calls) => `"Shard Calls": ${calls},`],
  [/^ {2}(?=Execution Time: )/m, (calls) => `Shard Calls: ${calls}`],
  [/^ {4}(?=<Execution-Time>)/m, (calls) => `<Shard-Calls>${calls}</Shard-Calls>`],
];

/** Returns the messages that replace this row of a plan. The number comes before the execution time. */
export function withShardCalls(row: Buffer, calls: number): Buffer {
  const text = calls === 0 ? "" : (readRow(row, 0)[0] ?? "");
  if (text.startsWith("Execution Time: ")) {
    return Buffer.concat([dataRow([`Shard Calls: ${calls}`]), row]);
  }
  const [place, line] = formats.find(([pattern]) => pattern.test(text)) ?? [];
  return place === undefined || line === undefined
    ? row
    : dataRow([text.replace(place, (indent) => `${indent}${line(calls)}\n${indent}`)]);
}
