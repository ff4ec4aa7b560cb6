/** Random requests for a sharded database. A seed gives the same ones, whatever the answers are. */
import type { Random } from "@quorate/lab/random.ts";
import { formatted, randomSetting } from "./formats.ts";
import { changes, keys } from "./shop.ts";

/** `typeOid`: 0 leaves the type to the server. */
export type Value = { readonly typeOid: number; readonly binary: boolean; readonly bytes: Buffer | null };

export type Kind =
  "read" | "write" | "copy" | "session" | "prepared" | "formats" | "definition" | "doubtful" | "control";

export type Command = {
  readonly kind: Kind;
  readonly sql: string;
  readonly values: readonly Value[];
  /** The order of its rows is compared, too. */
  readonly ordered: boolean;
  /** Of COPY FROM. */
  readonly data?: readonly Buffer[];
};

/** How drivers send statements. */
export type Style =
  /** psql, psycopg2: one text. */
  | "simple"
  /** libpq with parameters, node-postgres, batches: Parse, Bind, Describe and Execute for each, and one Sync. */
  | "unnamed"
  /** libpq's pipeline mode: the same with a Sync behind each, all sent at once. */
  | "pipelined"
  /** lib/pq, postgres.js: it waits for the statement's description before it sends Bind. */
  | "described"
  /** libpq's PQprepare: each statement is prepared when the session first uses it. */
  | "named"
  /** pgx, asyncpg: the same, and the rows are described only then. */
  | "cached"
  /** Cursors of node-postgres: it waits after each statement, and fetches the rows of SELECT two at a time. */
  | "flushed"
  /** JDBC with a fetch size: the same with a named portal, which it closes. */
  | "portal";

export type Request = {
  readonly style: Style;
  readonly binary: boolean;
  readonly commands: readonly Command[];
};

export const hasNames = (style: Style): boolean => style === "named" || style === "cached";

export const commandOf = (sql: string): Command => ({ kind: "control", sql, values: [], ordered: false });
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
  readonly #style: Style;
  readonly #values: Value[] = [];
  readonly #keys: readonly number[];
  #data: Buffer[] | undefined;

  /** `own`: the keys that its statements compare and insert. */
  constructor(random: Random, style: Style, own: readonly number[] = keys) {
    this.#keys = own;
    this.#random = random;
    this.#style = style;
  }

  make(kind: Exclude<Kind, "definition" | "control">): Command {
    const sql = this.#random.pick(this[kind]())();
    const ordered =
      /ORDER BY|^FETCH/.test(sql) || (/^INSERT.*VALUES/s.test(sql) && !sql.includes("DO NOTHING"));
    return { kind, sql, values: this.#values, ordered, ...(this.#data && { data: this.#data }) };
  }

  #value(literal: string, text: string, typeOid: number, bytes: Buffer): string {
    const random = this.#random;
    if (this.#style === "simple" || (!hasNames(this.#style) && random.chance(0.2))) {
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

  #key = (): string => this.#number(this.#random.pick(this.#keys));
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
    const all = hasNames(this.#style) ? "k, n" : "*";
    return [
      () => `SELECT ${all} FROM customers WHERE k = ${key()}`,
      () => `SELECT id, mood, ARRAY[n] FROM orders WHERE k = ${key()} ORDER BY id DESC`,
      () =>
        `SELECT c.n, o.id, r.n FROM customers c LEFT JOIN orders o USING (k) LEFT JOIN countries r ON r.id = o.id WHERE c.k = ${key()}`,
      () => `SELECT n FROM totals WHERE k = ${key()}`,
      () => `SELECT count(*) FROM customers WHERE ${this.#where()}`,
      () => `SELECT c.n FROM customers c, settings s WHERE c.k = ${key()}`,
      () => `SELECT k, id, n FROM orders WHERE n >= ${small()} ORDER BY n DESC, k, id LIMIT 5`,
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
        `MERGE INTO seats s USING customers c ON s.k = c.k AND s.n = c.n WHEN MATCHED AND c.n < ${small()} THEN DELETE`,
      () =>
        `MERGE INTO seats s USING (SELECT k, n FROM customers WHERE k = ${key()}) c ON s.k = c.k AND s.n = c.n WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (c.k, c.n)`,
      () =>
        `INSERT INTO seats VALUES (${key()} + 1, ${small()}), (${this.#random.pick(keys)} * 2, 3)${returning()}`,
      () => `INSERT INTO seats SELECT id, n + ${small()} FROM ${this.#one("settings", "countries")}`,
      () => `WITH gone AS (DELETE FROM orders WHERE k = ${key()} RETURNING n) SELECT sum(n) FROM gone`,
      () => `SELECT pay(${key()}, (${small()})::int)`,
      () => `CALL refund(${key()}, (${small()})::int)`,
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
          one("CLOSE ALL", "CLOSE cur", "MOVE 1 IN cur"),
        ),
      () => `SELECT remember_at(${k}, ${this.#random.below(6)}, ${one("true", "false")})`,
      () => `INSERT INTO visits VALUES (${k}, ${this.#random.below(6)}, ${one("true", "false")})`,
      () =>
        one(
          "CREATE TEMP TABLE IF NOT EXISTS scratch (n int)",
          "INSERT INTO scratch VALUES (1)",
          "SELECT n FROM scratch",
          one("DROP TABLE scratch", "DISCARD TEMP"),
          `SELECT hide(${one("true", "false", "false")})`,
        ),
    ];
  }

  formats(): (() => string)[] {
    return formatted({
      random: this.#random,
      key: this.#key,
      given: (text) =>
        this.#style === "simple" || (!hasNames(this.#style) && this.#random.chance(0.3))
          ? `'${text}'`
          : `$${this.#values.push({ typeOid: 0, binary: false, bytes: Buffer.from(text) })}`,
      copies: (bytes) => {
        this.#data = [bytes];
      },
    });
  }

  prepared(): (() => string)[] {
    const random = this.#random;
    const [k, n] = [random.pick(keys), random.below(6)];
    const key = this.#one(`${k}`, `${k}`, `'${k}'`, `${k} + 0`, `${k}.2`, `${k}::bigint`, "NULL");
    const small = this.#one(`${n}`, `${n}`, `current_setting('app.n')::int`, `'${n}'::text`);
    const name = random.pick(Object.keys(preparable));
    const prepare = () => `PREPARE ${name} ${preparable[name]}`;
    const execute = () => `EXECUTE ${name} (${random.chance(0.02) ? key : `${key}, ${small}`})`;
    return [
      prepare,
      execute,
      execute,
      execute,
      execute,
      () => (random.chance(0.3) ? `DEALLOCATE ${name}` : prepare()),
    ];
  }

  /** These must be refused, or right. */
  doubtful(): (() => string)[] {
    const key = this.#key;
    return [
      () =>
        this.#one(
          "SELECT everybody()",
          "UPDATE orders SET n = everybody()",
          "DO 'BEGIN DELETE FROM seats; END'",
        ),
      () => `SELECT pay(${key()}, 0), everybody()`,
      () => `SELECT everybody() FROM customers WHERE k = ${key()}`,
      () => `SELECT setting() FROM customers WHERE k = ${key()}`,
      () => `INSERT INTO audited VALUES (${key()}, 1)`,
      () =>
        `SELECT c.n FROM customers c, ${this.#one("countries", "settings")} o WHERE c.k = ${key()} FOR UPDATE`,
      () => `SELECT pay(${key()}, 0) FROM settings WHERE id = 1`,
      () => `UPDATE seats SET k = ${key()} WHERE k = ${key()}`,
      () =>
        `MERGE INTO seats s USING customers c ON s.k = c.k AND s.n = c.n WHEN MATCHED THEN DELETE WHEN NOT MATCHED AND c.n < ${this.#small()} THEN INSERT VALUES (c.k, c.n)`,
      () => this.#one("SELEC 1", "TABLE nowhere", "SELECT nothing FROM customers WHERE k = 1", "/* empty */"),
    ];
  }
}

const preparable: Readonly<Record<string, string>> = {
  rise: "(int, int) AS UPDATE shop.customers SET n = n + $2 WHERE k = $1",
  look: "AS SELECT id, mood FROM orders WHERE k = $1 AND n >= $2",
  seat: "(bigint, smallint) AS INSERT INTO seats VALUES ($1, $2), (4, $2) RETURNING k",
  wipe: "(int) AS DELETE FROM seats WHERE k > $1 AND n = $2",
};

const listOf = <Item extends string>(shares: Readonly<Record<Item, number>>): Item[] =>
  (Object.entries(shares) as [Item, number][]).flatMap(([item, share]) => Array<Item>(share).fill(item));

const kinds = listOf({ read: 25, write: 43, copy: 7, session: 14, prepared: 6, formats: 25, doubtful: 5 });
const styles = listOf({
  simple: 5,
  unnamed: 3,
  pipelined: 1,
  described: 1,
  named: 2,
  cached: 2,
  flushed: 1,
  portal: 1,
});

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
  "ROLLBACK AND CHAIN",
];

/** What later statements need. */
const openings = [
  `INSERT INTO customers VALUES ${keys.map((k) => `(${k}, 5)`)}`,
  `INSERT INTO orders VALUES ${keys.map((k) => `(1, ${k}, 1), (2, ${k}, 2), (3, ${k}, 3)`)}`,
  ...Object.entries(preparable).map(([name, rest]) => `PREPARE ${name} ${rest}`),
];

/** With equal seeds it is the same statement, for another tenant. */
export function randomRequestOf(random: Random, tenant: number): Request {
  const style = random.pick(["simple", "unnamed"] as const);
  const kind = random.pick(["read", "write", "formats", "doubtful"] as const);
  return { style, binary: false, commands: [new CommandMaker(random, style, [tenant]).make(kind)] };
}

export function randomRequests(random: Random, statements: number): Request[] {
  const settings = Array.from({ length: random.below(8) }, () => `SET ${randomSetting(random)}`);
  const requests = [...openings.filter(() => random.chance(0.7)), ...settings].map(simple);
  // Definitions cost as much as a hundred other statements, so only some rounds have them.
  const defining = random.chance(0.3) ? [random.pick(changes), random.pick(changes)] : [];
  const usesTemporary = random.chance(0.3);
  const next = (style: Style): Command => {
    if (defining.length > 0 && random.chance(0.04)) {
      return { ...commandOf(random.pick(random.pick(defining).statements)), kind: "definition" };
    }
    const command = new CommandMaker(random, style).make(random.pick(kinds));
    const isLeftOut =
      (style === "pipelined" && command.data !== undefined) ||
      (!usesTemporary && /scratch|hide|TEMP/.test(command.sql));
    return isLeftOut ? next(style) : command;
  };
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
  for (let made = 0; made < statements;) {
    const style = random.pick(styles);
    const commands: Command[] = [];
    const wanted = style !== "pipelined" && random.chance(0.7) ? 1 : random.whole(2, 5);
    // In the extended protocol, nothing may follow COPY FROM before its data.
    while (commands.length < wanted && commands.at(-1)?.data === undefined) {
      const controls = control()?.split(";").map(commandOf);
      commands.push(...(controls ?? [next(style)]));
    }
    made += commands.length;
    // In one text it gets no answer, so later answers would be taken for those of other commands.
    const answered = commands.filter(
      ({ sql }, at) => style !== "simple" || sql !== "/* empty */" || at === commands.length - 1,
    );
    requests.push({ style, binary: random.chance(0.3), commands: answered });
  }
  return requests;
}
