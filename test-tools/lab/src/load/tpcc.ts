/**
 * Tables and scripts of pgbench that are like TPC-C in their shape, their mix, and how often they leave a warehouse. But
 * it is small, nobody thinks between transactions, an order has ten lines, and a delivery serves one district.
 */

export const range = (count: number): number[] => Array.from({ length: count }, (_, at) => at + 1);

export const copy = (table: string, rows: readonly (readonly number[])[]): string =>
  `COPY ${table} FROM STDIN;\n${rows.map((row) => row.join("\t")).join("\n")}\n\\.\n`;

export const placing = (keys: Readonly<Record<string, string>>): string =>
  `SELECT ${Object.entries(keys).map(([table, key]) => `quorate.shard_table('${table}', '${key}')`)};\n`;

const [districts, customers, items] = [10, 30, 1_000];
const usualWarehouses = range(16);

const inEach = (warehouses: readonly number[], rows: readonly (readonly number[])[]): number[][] =>
  warehouses.flatMap((w) => rows.map((row) => [w, ...row]));

const byWarehouse = [
  "warehouse",
  "district",
  "customer",
  "history",
  "orders",
  "new_order",
  "order_line",
  "stock",
];

/** `warehouses`: their ids. */
export const tpccSql = (sharded: boolean, warehouses: readonly number[] = usualWarehouses): string => `
CREATE TABLE item (i int PRIMARY KEY, price numeric NOT NULL DEFAULT 9.5, name text DEFAULT 'item');
CREATE TABLE warehouse (w int PRIMARY KEY, tax numeric DEFAULT 0.1, ytd numeric DEFAULT 0);
CREATE TABLE district (w int, d int, tax numeric DEFAULT 0.1, ytd numeric DEFAULT 0, next_o int DEFAULT 1, PRIMARY KEY (w, d));
CREATE TABLE customer (w int, d int, c int, balance numeric DEFAULT 0, payments int DEFAULT 0, PRIMARY KEY (w, d, c));
CREATE TABLE history (w int NOT NULL, d int, c_w int, c int, amount numeric, at timestamptz);
CREATE TABLE orders (w int, d int, o int, c int, at timestamptz, carrier int, PRIMARY KEY (w, d, o));
CREATE INDEX ON orders (w, d, c, o);
CREATE TABLE new_order (w int, d int, o int, PRIMARY KEY (w, d, o));
CREATE TABLE order_line (w int, d int, o int, n int, i int, supply_w int, amount numeric, delivered timestamptz, PRIMARY KEY (w, d, o, n));
CREATE TABLE stock (w int, i int, quantity int DEFAULT 50, ytd int DEFAULT 0, PRIMARY KEY (w, i));
${sharded ? `SELECT quorate.reference_table('item');\n${placing(Object.fromEntries(byWarehouse.map((table) => [table, "w"])))}` : ""}
${copy(
  "item (i)",
  range(items).map((i) => [i]),
)}
${copy("warehouse (w)", inEach(warehouses, [[]]))}
${copy(
  "district (w, d)",
  inEach(
    warehouses,
    range(districts).map((d) => [d]),
  ),
)}
${copy(
  "customer (w, d, c)",
  inEach(
    warehouses,
    range(districts).flatMap((d) => range(customers).map((c) => [d, c])),
  ),
)}
${copy(
  "stock (w, i)",
  inEach(
    warehouses,
    range(items).map((i) => [i]),
  ),
)}
VACUUM ANALYZE item, customer, stock;`;

/** An expression for the id at the position that this variable holds. pgbench has no arrays. */
const idAt = (warehouses: readonly number[], variable: string): string =>
  `CASE ${warehouses.map((id, at) => `WHEN :${variable} = ${at} THEN ${id}`).join(" ")} END`;

const terminal = (warehouses: readonly number[]): string => `\\set at random(0, ${warehouses.length - 1})
\\set w ${idAt(warehouses, "at")}
\\set d random(1, ${districts})
\\set c random(1, ${customers})
`;

const sometimesOther = (warehouses: readonly number[], name: string, percent: number): string =>
  `\\set other (:at + random(1, ${warehouses.length - 1})) % ${warehouses.length}
\\set ${name} CASE WHEN random(1, 100) <= ${percent} THEN ${idAt(warehouses, "other")} ELSE :w END`;

/** Items are in rising order, so orders can't deadlock. */
const orderLine = (n: number, drawSupply: string): string => `\\set n ${n}
\\set i random(${((n - 1) * items) / 10 + 1}, ${(n * items) / 10})
${drawSupply}
SELECT price FROM item WHERE i = :i \\gset
UPDATE stock SET quantity = CASE WHEN quantity > 14 THEN quantity - 5 ELSE quantity + 86 END, ytd = ytd + 5 WHERE w = :supply AND i = :i;
INSERT INTO order_line VALUES (:w, :d, :o, :n, :i, :supply, :price);
`;

/** Each with its weight. */
type Scripts = Readonly<Record<string, readonly [number, string]>>;

/** With `staysLocal`, no transaction uses a second warehouse. */
export const tpccScriptsFor = (warehouses: readonly number[], staysLocal = false): Scripts => ({
  "new-order": [
    45,
    `${terminal(warehouses)}BEGIN;
SELECT balance, tax FROM customer JOIN warehouse USING (w) WHERE w = :w AND d = :d AND c = :c;
UPDATE district SET next_o = next_o + 1 WHERE w = :w AND d = :d RETURNING next_o - 1 AS o \\gset
INSERT INTO orders VALUES (:w, :d, :o, :c, now());
INSERT INTO new_order VALUES (:w, :d, :o);
${range(10)
  .map((n) => orderLine(n, sometimesOther(warehouses, "supply", staysLocal ? 0 : 1)))
  .join("")}COMMIT;
`,
  ],
  payment: [
    43,
    `${terminal(warehouses)}${sometimesOther(warehouses, "home", staysLocal ? 0 : 15)}
\\set amount random(1, 5000)
BEGIN;
UPDATE warehouse SET ytd = ytd + :amount WHERE w = :w;
UPDATE district SET ytd = ytd + :amount WHERE w = :w AND d = :d;
UPDATE customer SET balance = balance - :amount, payments = payments + 1 WHERE w = :home AND d = :d AND c = :c RETURNING balance;
INSERT INTO history VALUES (:w, :d, :home, :c, :amount, now());
COMMIT;
`,
  ],
  "order-status": [
    4,
    `${terminal(warehouses)}BEGIN;
SELECT balance FROM customer WHERE w = :w AND d = :d AND c = :c;
SELECT coalesce(max(o), 0) AS o FROM orders WHERE w = :w AND d = :d AND c = :c \\gset
SELECT i, amount, delivered FROM order_line WHERE w = :w AND d = :d AND o = :o;
COMMIT;
`,
  ],
  delivery: [
    4,
    `${terminal(warehouses)}BEGIN;
SELECT coalesce(min(o), 0) AS o FROM new_order WHERE w = :w AND d = :d \\gset
DELETE FROM new_order WHERE w = :w AND d = :d AND o = :o;
UPDATE orders SET carrier = 1 WHERE w = :w AND d = :d AND o = :o;
UPDATE order_line SET delivered = now() WHERE w = :w AND d = :d AND o = :o;
UPDATE customer SET balance = balance + 95 WHERE w = :w AND d = :d AND c = :c;
COMMIT;
`,
  ],
  "stock-level": [
    4,
    `${terminal(warehouses)}SELECT next_o AS o FROM district WHERE w = :w AND d = :d \\gset
SELECT count(DISTINCT i) FROM order_line JOIN stock USING (w, i) WHERE w = :w AND d = :d AND o >= :o - 20 AND quantity < 15;
`,
  ],
});

export const tpccScripts = tpccScriptsFor(usualWarehouses);

/** TPC-C's conditions of consistency, as far as this load has their columns. Returns the names of those that are broken. */
export const tpccMistakesSql = Object.entries({
  "a warehouse's payments aren't those of its districts":
    "SELECT w, ytd FROM warehouse EXCEPT SELECT w, sum(ytd) FROM district GROUP BY 1",
  "a district's payments aren't those of its history":
    "SELECT w, d, ytd FROM district WHERE ytd > 0 EXCEPT SELECT w, d, sum(amount) FROM history GROUP BY 1, 2",
  "a district lacks orders":
    "SELECT w, d, next_o - 1, next_o - 1 FROM district WHERE next_o > 1 EXCEPT SELECT w, d, max(o), count(*) FROM orders GROUP BY 1, 2",
  "an order lacks lines":
    "SELECT w, d, o, 10 FROM orders EXCEPT SELECT w, d, o, count(*) FROM order_line GROUP BY 1, 2, 3",
  "the new orders aren't those without a carrier":
    "SELECT FROM orders FULL JOIN new_order n USING (w, d, o) WHERE (carrier IS NULL) <> (n.o IS NOT NULL)",
  "customers haven't made the payments of the history":
    "SELECT w, sum(payments) FROM customer GROUP BY 1 HAVING sum(payments) > 0 EXCEPT SELECT c_w, count(*) FROM history GROUP BY 1",
  "the stock hasn't supplied the lines":
    "SELECT w, sum(ytd) FROM stock GROUP BY 1 HAVING sum(ytd) > 0 EXCEPT SELECT supply_w, 5 * count(*) FROM order_line GROUP BY 1",
})
  .map(([name, sql]) => `SELECT $$${name}$$ AS mistake WHERE EXISTS (${sql})`)
  .join(" UNION ALL ");
