/**
 * Whether two answers are the same. The comparison is in lib/sharding/src/replay/answers.ts, and this file adds what
 * is known of the random requests. These may differ:
 * - the order of rows without ORDER BY, and how COPY TO cuts its data;
 * - ids of tables and types, and values of sequences;
 * - what precedes an error, its detail, hint, position and context, and which of several faulty rows it names;
 * - the last answer before a commit that fails at Sync;
 * - on PostgreSQL 17, the report of search_path and the warning about a SET outside a transaction block;
 * - a refusal of a statement that was made to be doubtful, or of a write that needs a single table of another shard;
 * - above READ COMMITTED, the 40001 of a function that needs a shard on which its transaction has no snapshot.
 */
import { major } from "@quorate/lab/version.ts";
import { type Answer, areSame, isRefusalCode, tolerateFailure } from "@quorate/sharding/replay/index.ts";
import type { Command, Request } from "./random-requests.ts";

/** What is known of a statement that has failed. */
export type Failed = {
  readonly command: Command | undefined;
  /** "customers" may mean other.customers, which is at home. */
  readonly otherPath: boolean;
};

/** The documented limits that ordinary statements meet, by their messages. */
const limits: readonly (readonly [RegExp, (failed: Failed) => boolean])[] = [
  [
    /^(customers is on another shard|this statement needs rows of (orders|seats) from several)/,
    ({ command, otherPath }) =>
      otherPath &&
      !/^SELECT/.test(command?.sql ?? "") &&
      /customers/.test(command?.sql ?? "") &&
      /orders|seats/.test(command?.sql ?? ""),
  ],
];

/** It takes the place of a statement that has got 40001, and its error names the transaction's isolation level. */
export const levelSql = "SELECT current_setting('transaction_isolation')::int";

/** `plain`: the plain server's answer to a request that ends with `levelSql`. */
export const isAboveReadCommitted = (plain: Answer): boolean =>
  /"(repeatable read|serializable)"$/.test(plain.error?.message ?? "");

/** Any other refusal is a difference, so a statement that should run can't hide behind one. */
export function isRefusal({ error }: Answer, failed: Failed): boolean {
  // Above READ COMMITTED, a function can't extend the snapshot, and the first attempt fails (docs/isolation.md).
  // The caller must also check the level with `isAboveReadCommitted`.
  if (error?.code === "40001") {
    return /a function needs a shard on which this transaction has no snapshot$/.test(error.message ?? "");
  }
  return (
    isRefusalCode(error?.code) &&
    (failed.command?.kind === "doubtful" ||
      limits.some(([message, applies]) => message.test(error?.message ?? "") && applies(failed)))
  );
}

/** Unlike a plain PostgreSQL 17, its shards report `search_path`, and take a pipeline for a block (docs/install.md). */
const asOn17 = (answer: Answer, { style }: Request): Answer => ({
  ...answer,
  notices: answer.notices.filter(
    (text) => style === "simple" || !/^25P01 SET .* can only be used in transaction blocks$/.test(text),
  ),
  reported: answer.reported
    .split("\n")
    .filter((line) => !line.startsWith("search_path,"))
    .join("\n"),
});

export const areEqual = (one: Answer, other: Answer, request: Request): boolean =>
  major >= 18 ? areSame(one, other) : areSame(asOn17(one, request), asOn17(other, request));

const writesSeveralRows =
  /^(COPY .* FROM STDIN|INSERT .*(\), \(|SELECT)|EXECUTE seat|UPDATE (?!.* WHERE k = [^A])|MERGE)/s;

/** Gives the plain answer as the sharded one may be, and the reason. Undefined: nothing allows them to differ. */
export const tolerate = (
  sharded: Answer,
  plain: Answer,
  { style, commands }: Request,
): [Answer, string] | undefined =>
  tolerateFailure(sharded, plain, {
    executions: style === "simple" ? undefined : commands.length,
    writesSeveralRows: writesSeveralRows.test(commands[sharded.results.length]?.sql ?? ""),
  });
