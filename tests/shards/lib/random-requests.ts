/** Random requests for a sharded database. A seed gives the same ones, whatever the answers are. */
import type { Random } from "@quorate/lab/random.ts";

export const definitions = `
  DROP SCHEMA IF EXISTS shop, other CASCADE; CREATE SCHEMA shop; CREATE SCHEMA other;
  CREATE TYPE shop.mood AS ENUM ('calm', 'glad');
  CREATE TABLE shop.countries (id int PRIMARY KEY, n int NOT NULL DEFAULT 0);
  CREATE TABLE shop.settings (id int PRIMARY KEY, n int);
  CREATE TABLE shop.customers (k bigint PRIMARY KEY, n int CHECK (n >= 0), note text);
  CREATE TABLE shop.orders (id int, k int, n int, mood shop.mood, PRIMARY KEY (k, id));
  CREATE TABLE shop.seats (k int NOT NULL, n int, UNIQUE (k, n) DEFERRABLE INITIALLY DEFERRED);
  CREATE TABLE shop.logins (k text PRIMARY KEY, n int);
  CREATE TABLE shop.devices (k uuid NOT NULL, n int);
  CREATE TABLE shop.tickets (k bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int, line serial);
  CREATE TABLE other.customers (k bigint PRIMARY KEY, n int, note text);
  CREATE VIEW shop.totals AS SELECT k, sum(n) AS n FROM shop.orders GROUP BY k;
  CREATE FUNCTION shop.pay(who bigint, amount int) RETURNS int LANGUAGE sql
    AS 'UPDATE shop.customers SET n = n - amount WHERE k = who RETURNING n';
  CREATE FUNCTION shop.remember(n int, local boolean) RETURNS text LANGUAGE plpgsql
    AS 'BEGIN RETURN set_config(''app.n'', n::text, local); END';
  CREATE FUNCTION shop.everybody() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM shop.customers'`;

const sharded = ["customers", "orders", "seats", "logins", "devices", "tickets"];

export const placements = `SELECT quorate.reference_table('shop.countries'), quorate.shard_function('shop.pay(bigint, int)', 'who'),
  ${sharded.map((table) => `quorate.shard_table('shop.${table}', 'k')`).join(", ")}`;

export const constraints =
  "ALTER TABLE shop.orders ADD FOREIGN KEY (k) REFERENCES shop.customers ON DELETE CASCADE";

export const emptying = [
  ...sharded.map((table) => `shop.${table}`),
  "shop.countries",
  "shop.settings",
  "other.customers",
]
  .map((table) => `DELETE FROM ${table}`)
  .join(";");

const keys = Array.from({ length: 12 }, (_, at) => at - 2);

/** Sequences may have gaps, so their values are never compared. Each key shows its shard's copy of the reference table. */
export const contents = [
  ...["countries", "settings", "customers", "orders", "seats", "logins", "devices", "tickets (n)"].map(
    (table) => `COPY shop.${table} TO STDOUT`,
  ),
  "TABLE other.customers",
  ...keys.map((k) => `SELECT c, ARRAY(SELECT n FROM shop.customers WHERE k = ${k}) FROM shop.countries c`),
];

/** `typeOid`: 0 leaves the type to the server. */
export type Value = { readonly typeOid: number; readonly binary: boolean; readonly bytes: Buffer | null };

export type Command = {
  readonly sql: string;
  readonly values: readonly Value[];
  /** The order of its rows is compared, too. */
  readonly ordered: boolean;
  /** Of COPY FROM. */
  readonly data?: readonly Buffer[];
};

export type Request = {
  /**
   * "named": each statement is prepared when the session first uses it. "flushed": the client waits after each one, and
   * fetches the rows of SELECT two at a time.
   */
  readonly style: "simple" | "unnamed" | "named" | "flushed";
  readonly binary: boolean;
  readonly commands: readonly Command[];
};

export const commandOf = (sql: string): Command => ({ sql, values: [], ordered: false });
export const simple = (sql: string): Request => ({
  style: "simple",
  binary: false,
  commands: [commandOf(sql)],
});

const int = (bytes: 2 | 4 | 8, value: number): Buffer => {
  const all = Buffer.alloc(8);
  all.writeBigInt64BE(BigInt(value));
  return all.subarray(8 - bytes);
};

class CommandMaker {
  readonly #random: Random;
  readonly #style: Request["style"];
  readonly #values: Value[] = [];
  #data: Buffer[] | undefined;

  constructor(random: Random, style: Request["style"]) {
    this.#random = random;
    this.#style = style;
  }

  make(kind: "read" | "write" | "copy" | "session" | "definition" | "doubtful"): Command {
    const sql = this.#random.pick(this[kind]())();
    const ordered =
      /ORDER BY|^FETCH/.test(sql) || (/^INSERT.*VALUES/s.test(sql) && !sql.includes("DO NOTHING"));
    return { sql, values: this.#values, ordered, ...(this.#data && { data: this.#data }) };
  }

  #value(literal: string, text: string, typeOid: number, bytes: Buffer): string {
    const random = this.#random;
    if (this.#style === "simple" || (this.#style !== "named" && random.chance(0.2))) {
      return random.chance(0.01) ? "NULL" : literal;
    }
    const binary = random.chance(0.4);
    const value = random.chance(0.01) ? null : binary ? bytes : Buffer.from(text);
    return `$${this.#values.push({ typeOid: binary || random.chance(0.3) ? typeOid : 0, binary, bytes: value })}`;
  }

  #number(value: number): string {
    const [bytes, typeOid] = this.#random.pick([
      [2, 21],
      [4, 23],
      [8, 20],
    ] as const);
    const literal = this.#random.pick([`${value}`, `${value}`, `'${value}'`, `(${value})::int`]);
    return this.#value(literal, `${value}`, typeOid, int(bytes, value));
  }

  #key = (): string => this.#number(this.#random.pick(keys));
  #small = (): string => this.#number(this.#random.below(6));

  #text(): string {
    const text = this.#random.pick(["a", "B", "é", "€uro", "it's", "a;b", "$1", "", "😀", "x\\y", "(,)"]);
    return this.#value(`'${text.replace("'", "''")}'`, text, 25, Buffer.from(text));
  }

  #uuid(): string {
    const hex = `${this.#random.below(8)}a`.repeat(16);
    return this.#value(`'${hex}'`, hex, 2950, Buffer.from(hex, "hex"));
  }

  #some(make: () => string, most = 4): string {
    return Array.from({ length: this.#random.whole(1, most) }, make).join(", ");
  }

  #one = (...choices: string[]): string => this.#random.pick(choices);

  /** For a statement that may run on several shards. */
  #where(): string {
    const list = `{${this.#some(() => `${this.#random.pick(keys)}`)}}`;
    return this.#random.pick([
      () => `k = ${this.#key()}`,
      () => `k = ${this.#key()}`,
      () => `k IN (${this.#some(this.#key)})`,
      () =>
        `k = ANY (${this.#style === "simple" ? `'${list}'` : `$${this.#values.push({ typeOid: 0, binary: false, bytes: Buffer.from(list) })}`})`,
      () => `n = ${this.#small()}`,
      () => `k < ${this.#key()}`,
    ])();
  }

  read(): (() => string)[] {
    const [key, small] = [this.#key, this.#small];
    // The gateway repairs a prepared statement whose result has changed. PostgreSQL doesn't.
    const all = this.#style === "named" ? "k, n" : "*";
    return [
      () => `SELECT ${all} FROM customers WHERE k = ${key()}`,
      () => `SELECT id, mood, ARRAY[n] FROM orders WHERE k = ${key()} ORDER BY id DESC`,
      () =>
        `SELECT c.n, o.id, r.n FROM customers c LEFT JOIN orders o USING (k) LEFT JOIN countries r ON r.id = o.id WHERE c.k = ${key()}`,
      () => `SELECT n FROM totals WHERE k = ${key()}`,
      () => `SELECT n FROM customers WHERE k = ${key()} FOR UPDATE`,
      () => `SELECT n FROM logins WHERE k = ${this.#text()}`,
      () => `SELECT count(*) FROM devices WHERE k = ${this.#uuid()}`,
      () => `SELECT id, n FROM ${this.#one("countries", "settings")} WHERE id > ${small()}`,
      () =>
        `SELECT count(*), current_setting('app.n'), current_setting('transaction_read_only'), current_setting('transaction_isolation'), '2020-01-01 00:00Z'::timestamptz::text FROM seats WHERE k = ${key()}`,
      () => `SELECT 6 / (count(*) - 1) FROM orders WHERE k = ${key()}`,
      () => this.#one("SELECT 1", "SHOW app.n", "SHOW search_path", "SELECT current_setting('app.n')"),
    ];
  }

  write(): (() => string)[] {
    const [key, small] = [this.#key, this.#small];
    const returning = (): string => this.#one("", " RETURNING k, n", " RETURNING n -- end\n");
    const conflict = (): string =>
      this.#one(
        "",
        " ON CONFLICT DO NOTHING",
        " ON CONFLICT DO NOTHING",
        " ON CONFLICT (k) DO UPDATE SET n = excluded.n + 1",
      );
    return [
      () =>
        `INSERT INTO customers (k, n, note) VALUES ${this.#some(() => `(${key()}, ${small()}, ${this.#text()})`)}${conflict()}${returning()}`,
      () => `INSERT INTO customers VALUES ${this.#some(() => `(${key()}, 9)`, 8)} ON CONFLICT DO NOTHING`,
      () =>
        `INSERT INTO orders VALUES ${this.#some(() => `(${this.#random.below(50)}, ${key()}, ${small()}, 'glad')`, 3)} RETURNING id, mood`,
      () => `INSERT INTO seats VALUES ${this.#some(() => `(${key()}, ${small()})`)}${returning()}`,
      () =>
        `INSERT INTO logins VALUES ${this.#some(() => `(${this.#text()}, ${small()})`)}${conflict()}${returning()}`,
      () =>
        `INSERT INTO devices (n, k) VALUES ${this.#some(() => `(current_setting('app.n')::int, ${this.#uuid()})`)}${returning()}`,
      () => `INSERT INTO tickets (n) VALUES ${this.#some(() => `(${small()})`)} RETURNING n`,
      () => `INSERT INTO orders SELECT 50 + n, k, n FROM customers WHERE k = ${key()} ON CONFLICT DO NOTHING`,
      () =>
        `INSERT INTO ${this.#one("countries", "settings")} VALUES (${small()}, ${small()}) ON CONFLICT (id) DO UPDATE SET n = excluded.n RETURNING id`,
      () =>
        `UPDATE ${this.#one("countries", "settings")} SET n = n + 1 WHERE id < ${small()} RETURNING id, n`,
      () => `DELETE FROM ${this.#one("countries", "settings", "orders")} WHERE id = ${small()}`,
      () =>
        `UPDATE ${this.#one("customers", "orders")} SET n = n ${this.#one("+", "+", "-")} ${small()} WHERE ${this.#where()}${returning()}`,
      () =>
        `UPDATE ${this.#one("logins", "devices", "tickets")} SET n = current_setting('app.n')::int WHERE n < ${small()}`,
      () => `UPDATE orders o SET n = c.n FROM customers c WHERE c.k = o.k AND c.n > ${small()}`,
      () =>
        `DELETE FROM ${this.#one("customers", "orders", "seats", "seats")} WHERE ${this.#where()}${returning()}`,
      () =>
        `MERGE INTO seats s USING customers c ON s.k = c.k AND s.n = c.n WHEN MATCHED THEN DELETE WHEN NOT MATCHED AND c.n < ${small()} THEN INSERT VALUES (c.k, c.n)`,
      () => `WITH gone AS (DELETE FROM orders WHERE k = ${key()} RETURNING n) SELECT sum(n) FROM gone`,
      () => `SELECT pay(${key()}, (${small()})::int)`,
    ];
  }

  copy(): (() => string)[] {
    const random = this.#random;
    const rows = Array.from(
      { length: random.below(6) },
      () => [random.pick(keys), random.whole(6, 500)] as const,
    );
    const from = (options: string, whole: Buffer) => (): string => {
      const data = random.chance(0.1) ? Buffer.concat([whole, Buffer.from("damaged\n")]) : whole;
      const cut = random.below(data.length + 1);
      this.#data = [data.subarray(0, cut), data.subarray(cut)];
      return `COPY ${this.#one("seats (k, n)", "seats", "orders (k, id)", "countries (n, id)", "settings (n, id)")} FROM STDIN ${options}`;
    };
    const tuples = rows.flatMap(([k, n]) => [int(2, 2), int(4, 4), int(4, k), int(4, 4), int(4, n)]);
    const header = Buffer.from("PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0", "latin1");
    return [
      from("", Buffer.from(rows.map(([k, n]) => `${k}\t${n}\n`).join(""))),
      from("CSV HEADER", Buffer.from(`k,n\r\n${rows.map(([k, n]) => `"${k}",${n}`).join("\r\n")}`)),
      from("BINARY", Buffer.concat([header, ...tuples, int(2, -1)])),
      () =>
        `COPY ${this.#one("customers", "logins", "countries", "settings")} TO STDOUT ${this.#one("", "CSV HEADER", "BINARY")}`,
      () => `COPY (SELECT id FROM orders WHERE k = ${random.pick(keys)}) TO STDOUT`,
    ];
  }

  session(): (() => string)[] {
    const [one, k] = [this.#one, this.#random.pick(keys)];
    return [
      () => `SET ${one("", "LOCAL ")}app.n = ${this.#random.below(6)}`,
      () => `SET ${one("", "LOCAL ")}app.n = ${this.#random.below(6)}`,
      () => `SELECT set_config('app.n', '${this.#random.below(6)}', ${one("true", "false")})`,
      () => `SET ${one("", "LOCAL ")}search_path = ${one("shop", "shop", "other, shop")}`,
      () => `SET ${one("", "LOCAL ")}TIME ZONE '${one("UTC", "Asia/Tokyo")}'`,
      () => one("RESET app.n", "RESET ALL", "SET TRANSACTION READ ONLY", "SET app.n = 1, 2"),
      () => `SELECT remember(${this.#random.below(6)}, ${one("true", "false")})`,
      () => `SET CONSTRAINTS ALL ${one("IMMEDIATE", "DEFERRED")}`,
      () =>
        one(
          `DECLARE cur CURSOR FOR SELECT id FROM orders WHERE k = ${k} ORDER BY id`,
          "FETCH 2 FROM cur",
          "CLOSE ALL",
        ),
      () =>
        one(
          "PREPARE rise (int) AS UPDATE shop.customers SET n = n + 1 WHERE k = $1",
          `EXECUTE rise (${k})`,
          "DEALLOCATE rise",
        ),
      () =>
        one(
          "CREATE TEMP TABLE IF NOT EXISTS scratch (n int)",
          "INSERT INTO scratch VALUES (1)",
          "SELECT n FROM scratch",
          "DROP TABLE scratch",
        ),
    ];
  }

  definition(): (() => string)[] {
    const one = this.#one;
    return [
      () =>
        `ALTER TABLE shop.${one("customers", "logins", "countries")} ${one("ADD IF NOT EXISTS extra int DEFAULT 7", "DROP IF EXISTS extra")}`,
      () => one("CREATE INDEX by_n ON shop.orders (n)", "DROP INDEX IF EXISTS shop.by_n"),
      () => `ALTER TABLE shop.orders ${one("ADD CONSTRAINT low CHECK (n < 9)", "DROP CONSTRAINT low")}`,
      () => `TRUNCATE shop.${one("seats", "devices", "countries", "settings", "customers CASCADE")}`,
      () =>
        one(
          "CREATE TABLE shop.later (n int)",
          "INSERT INTO later VALUES (1) RETURNING n",
          "DROP TABLE shop.later",
        ),
      () =>
        one(
          "ALTER TABLE shop.seats RENAME TO stalls",
          "ALTER TABLE IF EXISTS shop.stalls RENAME TO seats",
          "ALTER TABLE IF EXISTS shop.stalls RENAME TO seats",
        ),
      () =>
        `CREATE OR REPLACE VIEW shop.totals AS SELECT k, sum(n) AS n FROM shop.orders GROUP BY k${one("", " HAVING k > 3")}`,
      () =>
        one(
          "ANALYZE shop.orders",
          "VACUUM shop.seats",
          "LOCK shop.orders",
          "COMMENT ON TABLE shop.orders IS 'a;b'",
        ),
    ];
  }

  /** These must be refused, or right. */
  doubtful(): (() => string)[] {
    const key = this.#key;
    return [
      () => `SELECT count(*) FROM customers WHERE ${this.#where()}`,
      () =>
        this.#one(
          "SELECT everybody()",
          "UPDATE orders SET n = everybody()",
          "DO 'BEGIN DELETE FROM seats; END'",
        ),
      () => `SELECT pay(${key()}, 0), everybody()`,
      () => `SELECT everybody() FROM customers WHERE k = ${key()}`,
      () => `UPDATE seats SET k = ${key()} WHERE k = ${key()}`,
      () => `SELECT c.n FROM customers c, settings s WHERE c.k = ${key()}`,
      () => `INSERT INTO seats VALUES (${this.#random.pick(keys)} + 1, 3)`,
      () => this.#one("SELEC 1", "TABLE nowhere", "SELECT nothing FROM customers WHERE k = 1", "/* empty */"),
    ];
  }
}

const kinds = Object.entries({
  read: 25,
  write: 45,
  copy: 7,
  session: 13,
  definition: 10,
  doubtful: 5,
}).flatMap(([kind, share]) => Array<Parameters<CommandMaker["make"]>[0]>(share).fill(kind as never));

const begins = [
  ...Array<string>(8).fill("BEGIN"),
  "BEGIN READ ONLY",
  "START TRANSACTION ISOLATION LEVEL REPEATABLE READ",
  "BEGIN ISOLATION LEVEL SERIALIZABLE",
];
const ends = ["COMMIT", "COMMIT", "COMMIT", "END", "ROLLBACK"];
const within = [
  "SAVEPOINT a",
  "SAVEPOINT a",
  "SAVEPOINT b",
  "ROLLBACK TO a",
  "ROLLBACK TO a",
  "RELEASE a",
  "COMMIT AND CHAIN",
];

/** What later statements need. */
const openings = [
  `INSERT INTO customers VALUES ${keys.map((k) => `(${k}, 5)`)}`,
  `INSERT INTO orders VALUES ${keys.map((k) => `(1, ${k}, 1), (2, ${k}, 2), (3, ${k}, 3)`)}`,
];

export function randomRequests(random: Random, statements: number): Request[] {
  const requests = openings.filter(() => random.chance(0.7)).map(simple);
  const chosen = random.chance(0.3) ? kinds : kinds.filter((kind) => kind !== "definition");
  let isInTransaction = false;
  const control = (): string | undefined => {
    if (random.chance(isInTransaction ? 0.17 : 0.15)) {
      isInTransaction = !isInTransaction;
      return isInTransaction
        ? random.pick(begins) + (random.chance(0.4) ? ";SAVEPOINT a" : "")
        : random.pick(ends);
    }
    return random.chance(isInTransaction ? 0.2 : 0.01)
      ? random.pick([...within, ...(isInTransaction ? [] : ends)])
      : undefined;
  };
  for (let made = 0; made < statements; ) {
    const style = random.pick([
      "simple",
      "simple",
      "simple",
      "unnamed",
      "unnamed",
      "named",
      "named",
      "flushed",
    ] as const);
    const commands: Command[] = [];
    const wanted = random.chance(0.7) ? 1 : random.whole(2, 5);
    // In the extended protocol, nothing may follow COPY FROM before its data.
    while (commands.length < wanted && commands.at(-1)?.data === undefined) {
      const controls = control()?.split(";").map(commandOf);
      commands.push(...(controls ?? [new CommandMaker(random, style).make(random.pick(chosen))]));
    }
    made += commands.length;
    requests.push({ style, binary: random.chance(0.3), commands });
  }
  return requests;
}
