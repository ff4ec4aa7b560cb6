/**
 * Active Record writes all extensions and schemas into schema.rb, and has no option against that. With ours, the file
 * wouldn't load into a database for tests. So its queries for them, and no others, leave ours out.
 */
const ofExtensions = " WHERE extname !~ '^quorate(_(sharding|materialized))?$'";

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

/** The text that runs in the place of such a query. */
export function withoutOurObjects(text: string): string | undefined {
  const plain = text.length < 400 && text.includes("FROM pg_") ? text.replace(/\s+/g, " ").trim() : "";
  const [found, more] = queries.find(([each]) => each === plain) ?? [];
  return found?.replace(/(?= ORDER by)|$/, () => more ?? "");
}
