/** The snapshot of a new feed or of pg_export_snapshot(): one over all shards, which sessions of any gateway can import by its name. */

import type { ShardName } from "@quorate/sharding";
import type { FirstCopy } from "@quorate/sharding/feed/index.ts";
import { literal } from "../backend/settings.ts";
import { failure, unsupported } from "../shards/connections/messages.ts";
import { inOrder } from "../shards/connections/shard-order.ts";
import { callsIn, type Parsed } from "../shards/routing/statements.ts";
import { allOf, holdSnapshot } from "../shards/transactions/snapshots.ts";
import { guardsFor } from "../shards/transactions/transactions.ts";
import type { FeedContext } from "./context.ts";

export const shardsHaveChanged = failure({
  code: "40001",
  message: "a shard was added or removed meanwhile",
  hint: "Create the slot again.",
});

/** `name`: each shard with its own name of the snapshot. */
export type Taken = { readonly snapshots: FirstCopy["snapshots"]; readonly name: string | null };

/** Before the slot is made: it takes the snapshot of the client's transaction, or of one of its own. */
export function checkTransaction(
  { transactions: { current } }: Pick<FeedContext, "transactions">,
  snapshot: "use" | "export" | "nothing",
): void {
  const command = `CREATE_REPLICATION_SLOT ... (SNAPSHOT '${snapshot}')`;
  if (snapshot === "use" && (current?.explicit !== true || current.hasRead || current.hasQueried)) {
    throw failure({
      code: "25001",
      message: `${command} must be called inside a transaction, before any query`,
    });
  }
  if (snapshot !== "use" && current !== undefined) {
    throw failure({ code: "25001", message: `${command} must not be called inside a transaction` });
  }
}

const stateSql =
  "SELECT pg_catalog.pg_current_snapshot(), pg_catalog.current_setting('transaction_isolation'), pg_catalog.pg_is_in_recovery()";

/** For the session's transaction. To export it, the session begins one. */
export async function takeSnapshot(
  context: Pick<FeedContext, "transactions" | "names">,
  shards: readonly ShardName[],
  exports: boolean,
): Promise<Taken> {
  const { transactions, names } = context;
  if (exports) {
    const sql = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";
    (await transactions.begin([{ kind: "mode", sql }])).marks.add("exports");
  }
  const members = await transactions.enterAll(shards, guardsFor(names.map.version));
  const rows = await allOf(
    members.map((member) => member.ask(`${stateSql}${exports ? ", pg_catalog.pg_export_snapshot()" : ""}`)),
  );
  if (rows.some(([row = []]) => row[1] !== "repeatable read" || row[2] !== "f")) {
    throw failure({
      code: "25001",
      message: "a slot's snapshot needs a REPEATABLE READ transaction on the leaders",
    });
  }
  return {
    snapshots: shards.map((shard, at) => [shard, rows[at]?.[0]?.[0] as string]),
    name: exports ? shards.map((shard, at) => `${shard}:${rows[at]?.[0]?.[3]}`).join(",") : null,
  };
}

const exportCall = /(?:\bpg_catalog\s*\.\s*)?\bpg_export_snapshot\s*\(\s*\)/gi;

/**
 * All shards export the transaction's snapshot, or in READ COMMITTED a new one. Returns the statement with their common
 * name in the place of its call. Undefined: the statement runs as it is, because nobody could import that snapshot.
 */
export async function withExportedSnapshot(
  context: FeedContext,
  { node, text }: Parsed,
): Promise<string | undefined> {
  const { transactions, names } = context;
  const transaction = transactions.current;
  const calls = callsIn(node).filter(({ name }) => name === "pg_export_snapshot");
  if (
    transaction?.explicit !== true ||
    names.aim !== undefined ||
    text.match(exportCall)?.length !== calls.length
  ) {
    return undefined;
  }
  const shards = inOrder(names.map);
  const guards = guardsFor(names.map.version);
  const members = await (shards.length > 1
    ? holdSnapshot(context, shards, guards)
    : transactions.enterAll(shards, guards));
  const holds = shards.length > 1 && !transaction.isShared;
  const sql = holds ? "SELECT quorate.export_held_snapshot()" : "SELECT pg_catalog.pg_export_snapshot()";
  const rows = await allOf(members.map((member) => member.ask(sql)));
  const name = shards.map((shard, at) => `${shard}:${rows[at]?.[0]?.[0]}`).join(",");
  return text.replace(exportCall, () => `(SELECT ${literal(name)}::pg_catalog.text AS pg_export_snapshot)`);
}

/** No shard has had a query of the transaction yet, or it refuses. */
export async function importOn(
  context: Pick<FeedContext, "transactions">,
  snapshots: ReadonlyMap<ShardName, string>,
): Promise<void> {
  const { transactions } = context;
  const transaction = transactions.current;
  if (transaction?.explicit !== true) {
    throw failure({
      code: "25P01",
      message: "SET TRANSACTION SNAPSHOT can only be used in transaction blocks",
    });
  }
  const members = [];
  for (const [shard, name] of snapshots) {
    const member = await transactions.join(transaction, shard);
    await member.ask(`SET TRANSACTION SNAPSHOT ${literal(name)}`);
    members.push(member);
  }
  await transactions.shareImported(transaction, members);
  transaction.marks.add("imports");
}

/** SET TRANSACTION SNAPSHOT */
export async function importSnapshot(
  context: Pick<FeedContext, "transactions" | "names" | "catalog" | "pool">,
  name: string,
): Promise<void> {
  if (!name.includes(":")) {
    throw unsupported(
      "SET TRANSACTION SNAPSHOT",
      "This is the snapshot of one shard. Export it through a gateway, with SELECT pg_export_snapshot() after BEGIN.",
    );
  }
  const snapshots = new Map(name.split(",").map((each) => each.split(":", 2) as [ShardName, string]));
  const fits = (): boolean => {
    const { shards } = context.names.map;
    return (
      shards.length === snapshots.size && shards.every((shard) => snapshots.get(shard.name) !== undefined)
    );
  };
  await (fits() || context.catalog.refresh(context.pool));
  if (!fits()) {
    throw shardsHaveChanged;
  }
  await importOn(context, snapshots);
}
