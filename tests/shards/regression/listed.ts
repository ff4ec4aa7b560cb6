/** Differences that no rule can recognize safely, one by one and model-labelled. A failing run prints a statement's entry. */
import type { Kind } from "./classes.ts";

/** `statements`: the entries of each file. */
type Listed = {
  readonly kind: Kind;
  readonly reason: string;
  readonly statements: Readonly<Record<string, string>>;
};

export const listed: readonly Listed[] = [
  {
    kind: "order",
    reason: "a cursor or LIMIT without ORDER BY takes other rows",
    statements: {
      inherit: "2d15d",
      join: "e949a da8d2",
      transactions: "d4ab2 991c8",
      portals: `0c4b9 47703 be555 987f2 f3789 ef895 641bf 9003b 04065 6f679 459aa 00f09 62eff e2686
        47386 7d7e7 64d67 7f076 d1f13 80160 33539 73aed c43e5 1d240 b157d 38a47 ea3c1 0f751
        726ee 6bd32`,
      limit: "bd765 8d3c4 f56e3 c0960 983b2 70f6f 2785e ca63e",
      plpgsql: "8d98b",
    },
  },
  {
    kind: "order",
    reason: "the result depends on the order in which a table's rows were read",
    statements: {
      constraints: "39b23:23514",
      identity: "e7441",
      polymorphism: "572d2",
      aggregates: "05398 c7a08",
    },
  },
  {
    kind: "plan",
    reason: "another plan evaluates an expression for other rows, earlier, or without workers",
    statements: {
      select_having: "a0c09:22012",
      copy: "b67b3",
      aggregates: "62f3b",
      transactions: "788ca:22012",
      updatable_views: "0dd51",
      rowsecurity: "15601 b163f 46bf6",
    },
  },
  {
    kind: "server",
    reason: "the catalogs also have the triggers and functions of quorate",
    statements: { triggers: "bf500 bb34e 9ed83", opr_sanity: "feadb f6d94" },
  },
  {
    kind: "server",
    reason: "pg_cursors shows the gateway's comments and portals",
    statements: { portals: "c7e34 e5673 e5cb3" },
  },
  {
    kind: "server",
    reason: "counters are summed over the shards, and pg_stats describes home's rows",
    statements: { vacuum: "321b6", stats_import: "6574c 10654 7ad8c", rowsecurity: "ed4ae" },
  },
  {
    kind: "documented",
    reason: "a statement trigger raises its notices on each shard",
    statements: {
      triggers: "3e39e 0c771 f2183 23070 e3a2c a6587",
      update: "ad5fe",
      with: "2a55e",
      copy: "73b26 41f3d dc1e6",
    },
  },
  {
    kind: "documented",
    reason: "a sharded table is always logged",
    statements: { alter_table: "0cdef 88ac1 d123b", identity: "a04b8" },
  },
  {
    kind: "documented",
    reason: "a sequence has other gaps",
    statements: { returning: "2cf7f", identity: "29bb3 53452", sequence: "0f5ee" },
  },
  {
    kind: "refusal",
    reason: "the statement fails on one server too, with another error",
    statements: { select_into: "8328c:25P01", triggers: "3c1b0:42P01", temp: "69d98:25P02" },
  },
  {
    kind: "refusal",
    reason: "a view over views that refer to each other in a circle",
    statements: { lock: "8e39f:54001" },
  },
  {
    kind: "open",
    reason: "it takes more than 30 s on a busy machine",
    statements: {
      join: "0b25c:57014",
      aggregates: "0ef35:57014",
      btree_index: "3c54a:57014",
      mvcc: "9bffb:57014",
    },
  },
  {
    kind: "open",
    reason: "an UPDATE that shifts a deferrable unique key over shards gets 23505",
    statements: { constraints: "b76cc:23505" },
  },
  {
    kind: "open",
    reason: "ALTER TYPE with USING that changes keys gets 23514",
    statements: { alter_table: "99248:23514" },
  },
  {
    kind: "open",
    reason: "a function or domain can't be created in pg_temp",
    statements: { temp: "aa842:0A000 c92c3:0A000 1047c:0A000" },
  },
  {
    kind: "open",
    reason: "a definition or maintenance gives only the notices of home's rows",
    statements: { namespace: "655a8 33faf d6f69 9ce47 da7d3", alter_table: "c7d30" },
  },
  {
    kind: "open",
    reason: "CREATE TABLE AS EXECUTE WITH NO DATA has another command tag",
    statements: { select_into: "cff43", prepare: "59b7f" },
  },
  {
    kind: "server",
    reason: "ctid and TABLESAMPLE depend on where a row is stored",
    statements: { returning: "f6287", tablesample: "d7ca1 ab4df 3ffaa 65afb 8011e 3a324" },
  },
  {
    kind: "open",
    reason: "a password ignores password_encryption",
    statements: { password: "8925e 5b39b 31690 00b05 23602 b1c92" },
  },
  {
    kind: "open",
    reason: "a view with a CYCLE clause that names its marks gets 54001",
    statements: { with: "c925c:54001" },
  },
];
