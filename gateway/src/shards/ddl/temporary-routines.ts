/**
 * Functions and procedures in pg_temp are at home, like temporary tables, because no other shard could commit them.
 *
 * A transaction block that ends with ROLLBACK, as a test does, can use them on all shards. So the block remembers what it
 * has defined, and the other shards get that when a statement for them first names pg_temp, which every use must do.
 */
import type { Node } from "libpg-query";
import { inOrder } from "../connections/shard-order.ts";
import { as, type Parsed } from "../routing/statements.ts";
import type { TransactionContext } from "../transactions/context.ts";
import type { Transaction } from "../transactions/transaction.ts";
import { everywhere, guardsFor } from "../transactions/transactions.ts";

const isTemporary = (names: readonly Node[] = []): boolean =>
  names.length === 2 && as(names[0], "String")?.sval === "pg_temp";

function isAboutTemporaryRoutines(node: Node): boolean {
  const { removeType = "", objects = [] } = as(node, "DropStmt") ?? {};
  return /^OBJECT_(FUNCTION|PROCEDURE|ROUTINE)$/.test(removeType)
    ? objects.every((each) => isTemporary(as(each, "ObjectWithArgs")?.objname))
    : isTemporary(as(node, "CreateFunctionStmt")?.funcname);
}

const areShared = (transaction: Transaction | undefined): boolean =>
  transaction?.log.some(({ kind }) => kind === "routines shared") === true;

/** Of a definition. */
export const staysAtHome = (node: Node, transaction: Transaction | undefined): boolean =>
  isAboutTemporaryRoutines(node) && !areShared(transaction);

/** Home has run a definition alone. */
export function noteTemporaryRoutine({ node, text }: Parsed, transaction: Transaction | undefined): void {
  if (transaction?.explicit === true && isAboutTemporaryRoutines(node)) {
    transaction.add({ kind: "routine", text });
  }
}

/** Comes before another shard than home gets this text. */
export async function shareTemporaryRoutines(
  { transactions, names }: Pick<TransactionContext, "transactions" | "names">,
  text: string,
): Promise<void> {
  const transaction = transactions.current;
  if (transaction === undefined || !/pg_temp/i.test(text) || areShared(transaction)) {
    return;
  }
  const texts = transaction.log.flatMap((entry) => (entry.kind === "routine" ? [entry.text] : []));
  if (texts.length === 0) {
    return;
  }
  const { map } = names;
  for (const shard of inOrder(map).filter((each) => each !== map.home)) {
    const shardSession = await transactions.enter(shard, { ...guardsFor(map.version), ...everywhere }, true);
    await shardSession.ask(texts.join("\n;"));
  }
  transaction.add({ kind: "routines shared" });
}
