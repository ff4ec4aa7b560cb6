/**
 * Functions and procedures in pg_temp are at home, like temporary tables, because no other shard could commit them.
 *
 * A transaction block that ends with ROLLBACK, as a test does, can use them on all shards. So the block remembers what it
 * has defined, and the other shards get that before they may need it. A block that only defines a function, calls it at home
 * and drops it can commit.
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

const nameIn = (names: readonly Node[] = []): string => as(names[1], "String")?.sval ?? "";

/** Home has run a definition alone. */
export function noteTemporaryRoutine({ node, text }: Parsed, transaction: Transaction | undefined): void {
  if (transaction?.explicit === true && isAboutTemporaryRoutines(node)) {
    const created = as(node, "CreateFunctionStmt");
    const drops = (as(node, "DropStmt")?.objects ?? []).map((each) =>
      nameIn(as(each, "ObjectWithArgs")?.objname),
    );
    transaction.add({ kind: "routine", text, creates: created ? [nameIn(created.funcname)] : [], drops });
    transaction.marks.add("routines");
  }
}

/** The statements that only home has run, and how many of their functions may still exist. */
function pendingIn(transaction: Transaction | undefined): { texts: string[]; count: number } {
  let texts: string[] = [];
  const names: string[] = [];
  for (const entry of transaction?.marks.has("routines") && !areShared(transaction) ? transaction.log : []) {
    if (entry.kind === "routine") {
      names.push(...entry.creates);
      for (const name of entry.drops) {
        void (names.includes(name) && names.splice(names.indexOf(name), 1));
      }
      texts = names.length === 0 ? [] : [...texts, entry.text];
    }
  }
  return { texts, count: names.length };
}

type Context = Pick<TransactionContext, "transactions" | "names">;

/**
 * Comes before each statement. Only the use of a single function leaves that at home. Anything else may change the role or the
 * settings with which it was defined, or may fire a trigger that calls it on another shard.
 */
export async function shareBeforeOtherWork(context: Context, { node, text }: Parsed): Promise<void> {
  const { current, isInCall } = context.transactions;
  if (isInCall || "TransactionStmt" in node || isAboutTemporaryRoutines(node)) {
    return;
  }
  const isUse =
    /pg_temp/i.test(text) && !/set_config/i.test(text) && !("VariableSetStmt" in node || "DoStmt" in node);
  await (pendingIn(current).count > (isUse ? 1 : 0) && share(context));
}

/** Comes before another shard than home gets this text. */
export async function shareTemporaryRoutines(context: Context, text: string): Promise<void> {
  await (/pg_temp/i.test(text) && share(context));
}

async function share({ transactions, names }: Context): Promise<void> {
  const transaction = transactions.current;
  const { texts } = pendingIn(transaction);
  if (transaction === undefined || texts.length === 0) {
    return;
  }
  const { map } = names;
  for (const shard of inOrder(map).filter((each) => each !== map.home)) {
    const shardSession = await transactions.enter(shard, { ...guardsFor(map.version), ...everywhere }, true);
    await shardSession.ask(texts.join("\n;"));
  }
  transaction.add({ kind: "routines shared" });
}
