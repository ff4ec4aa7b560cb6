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
      rowtypes: "8903e",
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
      cluster: "9e3a0",
      "collate.icu.utf8": "9b3fd 5168f",
      alter_table: "8f1b4:23502 47a07:23502 7a882:23502",
      foreign_key: "3e6bf:23505",
      triggers: "6ac8f a2160",
    },
  },
  {
    kind: "order",
    reason: "LIMIT cuts between rows that tie in ORDER BY",
    statements: { tuplesort: "c081d 554e9 e8889" },
  },
  {
    kind: "order",
    reason: "a window has no ORDER BY, or rows tie in it",
    statements: {
      window: `08c6e 4fc2e 753c7 3e96f 4fbc7 5811f 2cc17 d231e ea01d a68a7 38d84 ea808 a1bbe 4ca4d
        7ac5c 135ef bb09f 34e89 7e4ad a8c21 484f1 9075c c8a8d b4577 8eef3 ec946 4549a 88afe
        46617 76d87 33220 48a8e ea254 4cf33 35b87 73555`,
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
    statements: {
      triggers: "bf500 bb34e 9ed83",
      opr_sanity: "feadb f6d94",
      create_table: "87c2b",
      guc: "ea652",
      foreign_key: "4e541 f16a6",
    },
  },
  {
    kind: "server",
    reason: "pg_cursors shows the gateway's comments and portals",
    statements: { portals: "c7e34 e5673 e5cb3" },
  },
  {
    kind: "server",
    reason: "counters are summed over the shards, and pg_stats describes home's rows",
    statements: {
      vacuum: "321b6",
      stats_import: "6574c 10654 7ad8c",
      rowsecurity: "ed4ae",
      create_index: "68cfa",
      stats: "41996 035f4",
      stats_ext: "c8c89 52197 c499c",
    },
  },
  {
    kind: "server",
    reason: "ctid and TABLESAMPLE depend on where a row is stored",
    statements: { returning: "f6287", tablesample: "d7ca1 ab4df 3ffaa 65afb 8011e 3a324" },
  },
  {
    kind: "server",
    reason: "each shard has pages of its own",
    statements: {
      insert: "4d7d5",
      brin: "f8794 cf7dd",
      brin_bloom: "ab444",
      brin_multi: "22a93",
      privileges: "b0545",
      mvcc: "4d77e 83f8f",
    },
  },
  {
    kind: "server",
    reason: "processes, and names with their numbers or with OIDs",
    statements: { create_index: "84e24", stats: "1296e", misc_functions: "66fd0 f95a7" },
  },
  {
    kind: "server",
    reason:
      "the suite's shards have another wal_level, and its plain server keeps the predicate lock of an undone query",
    statements: { publication: "2ca47", tidscan: "6f1a7" },
  },
  {
    kind: "server",
    reason: "a value that is copied between shards gets the compression of its new column",
    statements: { compression: "1acfd 180e2" },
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
    statements: {
      alter_table: "0cdef 88ac1 d123b 7f85e f8586 3d340",
      identity: "a04b8",
      create_table: "b0840",
    },
  },
  {
    kind: "documented",
    reason: "a sequence has other gaps",
    statements: {
      returning: "2cf7f",
      identity: "29bb3 53452",
      sequence: "0f5ee",
      cluster: "91b4b 0e868 201a3 7a0b6",
    },
  },
  {
    kind: "documented",
    reason: "a definition doesn't repeat the notices that home has raised",
    statements: { namespace: "655a8 33faf d6f69 9ce47 da7d3" },
  },
  {
    kind: "documented",
    reason: "a warning says that an index is maintained on one shard",
    statements: { gin: "a0c34 d5b6a" },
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
    kind: "refusal",
    reason: "a failed concurrent build leaves its index on only some shards",
    statements: {
      create_index: "5f5d5:25001 91ba8:42704 cf0d7:55000 fa49b:42704 64042:42P01",
      indexing: "6db93:42P01 e537a:42P01 10b9f:42P01 13c28:42P01 6f90c:42P01",
    },
  },
  {
    kind: "refusal",
    reason: "ON CONFLICT DO UPDATE of a row that has another key",
    statements: { insert_conflict: "33280 99d7d", rowsecurity: "27d47" },
  },
  {
    kind: "refusal",
    reason: "EXECUTE in a function, of what the client has prepared",
    statements: {
      explain: "0486a:26000",
      partition_prune: "367e9:26000 87031:26000 52512:26000 5a7e9:26000",
    },
  },
  {
    kind: "refusal",
    reason: "types and statistics in pg_temp",
    statements: { temp: "c92c3:0A000", stats_ext: "a4611:0A000" },
  },
  {
    kind: "refusal",
    reason: "a write of a sharded table opens a large object",
    statements: { largeobject: "99612:42704" },
  },
  {
    kind: "refusal",
    reason: "a pooled connection has loaded PL/pgSQL, and so knows its settings",
    statements: { guc: "f0591:42602" },
  },
  {
    kind: "slow",
    reason: "thousands of calls, or a nested loop over staged rows, may time out on a busy machine",
    statements: {
      join: "0b25c:57014",
      aggregates: "0ef35:57014",
      btree_index: "3c54a:57014",
      mvcc: "9bffb:57014",
    },
  },
];
