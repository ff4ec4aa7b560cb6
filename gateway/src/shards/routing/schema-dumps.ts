/**
 * Active Record writes all extensions and schemas into schema.rb, and has no option against that. With ours, the file
 * wouldn't load into a database for tests. So its queries for them leave ours out. So does a subscriber's query for the
 * tables of publications: one FOR ALL TABLES has ours, too.
 */
const ofExtensions =
  " WHERE extname !~ '^quorate(_(sharding|materialized))?$'" +
  " AND NOT (extname = 'pg_stat_statements' AND pg_extension.oid < 16384)";

/** As it writes them, with single spaces: until Rails 7, from Rails 8 on, and for schemas. */
const queries: readonly (readonly [text: string, more: string])[] = [
  ["SELECT extname FROM pg_extension", ofExtensions],
  [
    "SELECT pg_extension.extname, n.nspname AS schema FROM pg_extension JOIN pg_namespace n ON pg_extension.extnamespace = n.oid",
    ofExtensions,
  ],
  [
    "SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_.*' AND nspname NOT IN ('information_schema') ORDER by nspname",
    " AND nspname NOT IN ('quorate', 'quorate_cluster')",
  ],
];

/** How PostgreSQL's `fetch_table_list` begins, from version 16 on and before. */
const ofSubscribers = /^SELECT DISTINCT (n\.nspname, c\.relname,|t\.schemaname, t\.tablename)/;

/** The text that runs in the place of such a query. */
export function withoutOurObjects(text: string): string | undefined {
  if (ofSubscribers.test(text) && /pg_(get_)?publication_tables/.test(text)) {
    const schema = text.includes("DISTINCT n.") ? "nspname" : "schemaname";
    return `SELECT * FROM (${text.replace(/;$/, "")}\n) t WHERE ${schema} NOT IN ('quorate', 'quorate_cluster')`;
  }
  const plain = text.length < 400 && text.includes("FROM pg_") ? text.replace(/\s+/g, " ").trim() : "";
  const [found, more] = queries.find(([each]) => each === plain) ?? [];
  return found?.replace(/(?= ORDER by)|$/, () => more ?? "");
}
