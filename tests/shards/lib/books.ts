/** The books of a bank over shards, and what can be wrong with them (S3). */
import { codeOf } from "@quorate/common";
import type { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";

const opening = 1_000;

type Account = { readonly id: number; readonly balance: number };
type Entry = { readonly account: number; readonly transfer: string; readonly amount: number };
export type Books = { readonly accounts: readonly Account[]; readonly entries: readonly Entry[] };
/** What a client knows of a transfer. */
export type Told = "committed" | "failed" | "unknown";
/** `parts`: how many accounts it changes. */
export type Known = { readonly told: Told; readonly parts: number };

export async function openBooks(cluster: Pick<ShardedCluster, "sql">, accounts: number): Promise<void> {
  for (const sql of [
    "create table accounts (id int primary key, balance int not null)",
    "create table entries (account int not null references accounts, id bigserial, transfer text, amount int, primary key (account, id))",
    "select quorate.shard_table('accounts', 'id'), quorate.shard_table('entries', 'account')",
    `insert into accounts values ${Array.from({ length: accounts }, (_, at) => `(${at + 1}, ${opening})`)}`,
  ]) {
    await cluster.sql(sql);
  }
}

export async function readBooks(cluster: Pick<ShardedCluster, "names" | "query">): Promise<Books> {
  const all = async <Row>(table: string) =>
    (await Promise.all(cluster.names.map((shard) => cluster.query<Row>(shard, `table ${table}`)))).flat();
  return { accounts: await all("accounts"), entries: await all("entries") };
}

export function mistakesIn(books: Books, accounts: number, known: ReadonlyMap<string, Known>): string[] {
  const sum = (amounts: readonly number[]): number => amounts.reduce((a, b) => a + b, 0);
  const ofTransfer = Map.groupBy(books.entries, ({ transfer }) => transfer);
  const ofAccount = Map.groupBy(books.entries, ({ account }) => account);
  const total = sum(books.accounts.map(({ balance }) => balance));
  return [
    total !== accounts * opening && `the sum is ${total}`,
    ...books.accounts.map(({ id, balance }) => {
      const booked = sum((ofAccount.get(id) ?? []).map(({ amount }) => amount));
      return balance !== opening + booked && `account ${id} differs from its entries`;
    }),
    ...[...known].map(([transfer, { told, parts }]) => {
      const found = ofTransfer.get(transfer)?.length ?? 0;
      const allowed = { committed: [parts], failed: [0], unknown: [0, parts] }[told];
      return !allowed.includes(found) && `${transfer} (${told}) has ${found} of ${parts} entries`;
    }),
  ].filter((mistake) => mistake !== false);
}

/** Some errors leave open what became of a COMMIT. Any other error of the gateway says that it failed. */
export function toldBy(error: unknown): Told {
  const code = codeOf(error);
  const isOpen = code === undefined || !/^[\dA-Z]{5}$/.test(code) || /^(08|57P|40003|EPIPE)/.test(code);
  return isOpen ? "unknown" : "failed";
}
