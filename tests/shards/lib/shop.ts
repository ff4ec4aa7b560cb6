/** The database of the fuzzer: its definitions, how they may change, and how its contents are read. */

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
  CREATE PROCEDURE shop.refund(who bigint, INOUT amount int) LANGUAGE plpgsql
    AS 'BEGIN UPDATE shop.customers SET n = n + amount WHERE k = who RETURNING n INTO amount; END';
  CREATE FUNCTION shop.remember(n int, local boolean) RETURNS text LANGUAGE plpgsql
    AS 'BEGIN RETURN set_config(''app.n'', n::text, local); END';
  CREATE FUNCTION shop.remember_at(who bigint, n int, local boolean) RETURNS text LANGUAGE plpgsql
    AS 'BEGIN RETURN set_config(''app.n'', n::text, local); END';
  CREATE TABLE shop.visits (k int NOT NULL, n int NOT NULL, local boolean);
  CREATE FUNCTION shop.note_visit() RETURNS trigger LANGUAGE plpgsql
    AS 'DECLARE old text; BEGIN old := set_config(''app.n'', NEW.n::text, NEW.local); RETURN NEW; END';
  CREATE TRIGGER note BEFORE INSERT ON shop.visits FOR EACH ROW EXECUTE FUNCTION shop.note_visit();
  CREATE FUNCTION shop.hide(yes boolean) RETURNS void LANGUAGE plpgsql SET client_min_messages = error AS
    'BEGIN IF yes THEN CREATE TEMP TABLE IF NOT EXISTS logins (k text PRIMARY KEY, n int); ELSE DROP TABLE IF EXISTS pg_temp.logins; END IF; END';
  DO 'BEGIN CREATE COLLATION shop.words FROM "und-x-icu";
    EXCEPTION WHEN undefined_object THEN CREATE COLLATION shop.words FROM pg_c_utf8; END';
  CREATE TABLE shop.days (k date NOT NULL, n int);
  CREATE TABLE shop.moments (k timestamptz NOT NULL, n int);
  CREATE TABLE shop.words (k text COLLATE shop.words NOT NULL, n int);
  CREATE TABLE shop.events (k int NOT NULL, at timestamptz, span interval, ratio float8, price money, shown text COLLATE shop.words);
  CREATE TABLE shop.holidays (id int PRIMARY KEY, at timestamptz, shown text);
  CREATE FUNCTION shop.show() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN NEW.shown := concat_ws('' '', NEW.shown, NEW.at, to_char(NEW.at, ''TMMonth'')); RETURN NEW; END';
  CREATE FUNCTION shop.count_event() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN UPDATE shop.customers SET n = n + 1 WHERE k = coalesce(NEW.k, OLD.k); RETURN NULL; END';
  CREATE TRIGGER counts AFTER INSERT OR DELETE ON shop.events FOR EACH ROW EXECUTE FUNCTION shop.count_event();
  CREATE TRIGGER shows BEFORE INSERT ON shop.events FOR EACH ROW EXECUTE FUNCTION shop.show();
  CREATE TABLE shop.audited (k int NOT NULL, n int);
  CREATE FUNCTION shop.audit() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN UPDATE shop.settings SET n = NEW.n; RETURN NULL; END';
  CREATE TRIGGER audit AFTER INSERT ON shop.audited FOR EACH ROW EXECUTE FUNCTION shop.audit();
  CREATE FUNCTION shop.setting() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM shop.settings';
  CREATE FUNCTION shop.everybody() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM shop.customers'`;

const sharded = [
  "customers",
  "orders",
  "seats",
  "logins",
  "devices",
  "tickets",
  "visits",
  "days",
  "moments",
  "words",
  "events",
  "audited",
];

export const placements = `SELECT quorate.reference_table('shop.countries'), quorate.shard_function('shop.pay(bigint, int)', 'who'),
  quorate.shard_function('shop.refund(bigint, int)', 'who'), quorate.shard_function('shop.remember_at(bigint, int, boolean)', 'who'),
  quorate.reference_table('shop.holidays'), quorate.shard_function('shop.show()', NULL), quorate.shard_function('shop.count_event()', NULL),
  ${sharded.map((table) => `quorate.shard_table('shop.${table}', 'k')`).join(", ")}`;

export const constraints = `ALTER TABLE shop.orders ADD FOREIGN KEY (k) REFERENCES shop.customers ON DELETE CASCADE;
  CREATE TRIGGER shows BEFORE INSERT OR UPDATE ON shop.holidays FOR EACH ROW EXECUTE FUNCTION shop.show()`;

export const emptying = [
  ...sharded.map((table) => `shop.${table}`),
  "shop.countries",
  "shop.holidays",
  "shop.settings",
  "other.customers",
]
  .map((table) => `DELETE FROM ${table}`)
  .join(";");

export const keys = Array.from({ length: 12 }, (_, at) => at - 2);

/** Sequences may have gaps, so their values are never compared. Each key shows its shard's copy of the reference table. */
export const contents = [
  ...[
    "countries",
    "settings",
    "customers",
    "orders",
    "seats",
    "logins",
    "devices",
    "tickets (n)",
    "visits",
    "days",
    "moments",
    "words",
    "events",
    "holidays",
  ].map((table) => `COPY shop.${table} TO STDOUT`),
  "TABLE other.customers",
  ...keys.map((k) => `SELECT c, ARRAY(SELECT n FROM shop.customers WHERE k = ${k}) FROM shop.countries c`),
  ...keys.map((k) => `SELECT h, ARRAY(SELECT n FROM shop.customers WHERE k = ${k}) FROM shop.holidays h`),
];

type Change = { readonly statements: readonly string[]; readonly undo?: string };

const extra = (table: string): Change => ({
  statements: ["ADD IF NOT EXISTS extra int DEFAULT 7", "DROP IF EXISTS extra"].map(
    (action) => `ALTER TABLE shop.${table} ${action}`,
  ),
  undo: `ALTER TABLE shop.${table} DROP IF EXISTS extra`,
});

const totals = "CREATE OR REPLACE VIEW shop.totals AS SELECT k, sum(n) AS n FROM shop.orders GROUP BY k";
const nameBack = "ALTER TABLE IF EXISTS shop.stalls RENAME TO seats";

/** `undo` is much cheaper than making all definitions again. */
export const changes: readonly Change[] = [
  ...["customers", "logins", "countries"].map(extra),
  {
    statements: ["CREATE INDEX by_n ON shop.orders (n)", "DROP INDEX IF EXISTS shop.by_n"],
    undo: "DROP INDEX IF EXISTS shop.by_n",
  },
  ...["orders", "seats"].map((table) => ({
    statements: ["ADD CONSTRAINT low CHECK (n < 9)", "DROP CONSTRAINT low"].map(
      (action) => `ALTER TABLE shop.${table} ${action}`,
    ),
    undo: `ALTER TABLE shop.${table} DROP CONSTRAINT IF EXISTS low`,
  })),
  {
    statements: ["seats", "devices", "countries", "settings", "customers CASCADE"].map(
      (table) => `TRUNCATE shop.${table}`,
    ),
  },
  {
    statements: [
      "CREATE TABLE shop.later (n int)",
      "INSERT INTO later VALUES (1) RETURNING n",
      "DROP TABLE shop.later",
    ],
    undo: "DROP TABLE IF EXISTS shop.later",
  },
  { statements: ["ALTER TABLE shop.seats RENAME TO stalls", nameBack, nameBack], undo: nameBack },
  { statements: [totals, `${totals} HAVING k > 3`], undo: totals },
  {
    statements: [
      "ANALYZE shop.orders",
      "VACUUM shop.seats",
      "LOCK shop.orders",
      "COMMENT ON TABLE shop.orders IS 'a;b'",
    ],
  },
];

/** What must run before the contents can be read. */
export const beforeContents = (sent: ReadonlySet<string>): string[] =>
  sent.has("ALTER TABLE shop.seats RENAME TO stalls") ? [nameBack] : [];

/** What brings the definitions back after these statements. */
export const undoing = (sent: ReadonlySet<string>): string[] =>
  changes.flatMap(({ statements, undo }) =>
    undo !== undefined && statements.some((each) => sent.has(each)) ? [undo] : [],
  );
