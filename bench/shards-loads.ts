/** The tables and the scripts of pgbench for bench/shards.ts. */
import { copy, placing, range } from "@quorate/lab/load/tpcc.ts";

const accounts = 10_000;

export const accountsSql = (sharded: boolean): string => `
CREATE TABLE accounts (id bigint PRIMARY KEY, balance int NOT NULL DEFAULT 0) WITH (fillfactor = 50);
${sharded ? placing({ accounts: "id" }) : ""}
${copy(
  "accounts (id)",
  range(accounts).map((id) => [id]),
)}
VACUUM ANALYZE accounts;`;

const draw = `\\set id random(1, ${accounts})\n`;
const select = "SELECT balance FROM accounts WHERE id = :id;\n";
const update = "UPDATE accounts SET balance = balance + :id WHERE id = :id;\n";

export const scripts = {
  select: draw + select,
  transaction: `${draw}BEGIN;\n${update}${select}${update}COMMIT;\n`,
  batch: `${draw}\\startpipeline\n${select.repeat(10)}\\endpipeline\n`,
} as const;

/** The lower id comes first, so transfers can't deadlock. */
export const transfer = `\\set id random(1, ${accounts - 1})
\\set other random(:id + 1, ${accounts})
BEGIN;
UPDATE accounts SET balance = balance - 1 WHERE id = :id;
UPDATE accounts SET balance = balance + 1 WHERE id = :other;
COMMIT;
`;

const few = "SELECT sum(balance) FROM accounts WHERE id BETWEEN :id AND :id + 20;\n";

/** Small, so that the snapshot is as large a share of them as it can be. */
export const reads = {
  "a sum": draw + few,
  "some rows": `${draw}SELECT * FROM accounts WHERE id BETWEEN :id AND :id + 20;\n`,
  "a sum in a transaction": `${draw}BEGIN;\n${few}COMMIT;\n`,
  "REPEATABLE READ": `${draw}BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;\n${few}COMMIT;\n`,
} as const;

/** `shards`: their names, or none for the unsharded database. Each shard makes its own rows. */
export function salesSql(rows: number, shards: readonly string[]): string {
  const made = `INSERT INTO sales SELECT n / 100, n % 1000, n::bigint * 7919 % 100003 FROM generate_series(1, ${rows}) n`;
  const filling = shards.map(
    (name) => `SET quorate.shard = '${name}';\n${made} WHERE quorate.is_here(n / 100);\n`,
  );
  return `
CREATE UNLOGGED TABLE sales (buyer int NOT NULL, product int NOT NULL, cents int NOT NULL);
${shards.length > 0 ? `${placing({ sales: "buyer" })}${filling.join("")}RESET quorate.shard` : made};
VACUUM ANALYZE sales;`;
}

export const reports = {
  total: "SELECT count(*), sum(cents), avg(cents) FROM sales;",
  "by product": "SELECT product, count(*), avg(cents) FROM sales GROUP BY 1 ORDER BY 1;",
  "top buyers": "SELECT buyer, sum(cents) FROM sales GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;",
  /** No shard can begin it, so a tenth of the rows is staged. */
  median: "SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY cents) FROM sales WHERE product < 100;",
} as const;
