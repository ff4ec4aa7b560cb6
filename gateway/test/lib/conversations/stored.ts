/** What a conversation has left in the database. */

/** Runs a statement as the superuser, and returns its rows. */
export type Sql = (text: string) => Promise<unknown[][]>;

/** The rows' ids, with those of one transaction in brackets, and the names of transactions that are still prepared. */
export type Stored = { readonly transactions: string; readonly prepared: string };

/** One row for each conversation in `source`. Transaction ids differ between servers, so they only group the rows. */
export const transactionsIn = (source: string): string => `
  select conversation, string_agg(ids, ' ' order by ids) from (
    select conversation, '[' || string_agg(id::text, ' ' order by id) || ']' as ids from ${source} group by conversation, xid
  ) as each group by conversation`;

/** Commits what is still prepared, so that its rows can be compared too. */
export async function readStored(sql: Sql, seed: number, { removes = false } = {}): Promise<Stored> {
  const source = removes
    ? `delete from entries where conversation = ${seed} returning *`
    : `select * from entries where conversation = ${seed}`;
  const prepared = new Set<string>();
  let transactions: string[] = [];
  for (;;) {
    const [[rows, names] = []] = (await sql(`with own as (${source})
      select (select string_agg from (${transactionsIn("own")}) as one),
        array(select gid from pg_prepared_xact() where gid like '${seed}.%')`)) as [
      string | null,
      string[],
    ][];
    transactions = [...(removes ? transactions : []), ...(rows?.match(/\[.*?\]/g) ?? [])];
    if (names === undefined || names.length === 0) {
      return { transactions: transactions.sort().join(" "), prepared: [...prepared].sort().join(" ") };
    }
    for (const name of names) {
      prepared.add(name);
      await sql(`commit prepared '${name}'`).catch((error: { code?: string }) => {
        // An earlier try, whose answer was lost with the leader, has committed it.
        if (error.code !== "42704") {
          throw error;
        }
      });
    }
  }
}
