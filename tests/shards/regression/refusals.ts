/** The refusals that the manual lists, by SQLSTATE and message. A refusal that isn't here is an unexplained difference. */

export const refusals: readonly (readonly [pattern: RegExp, what: string])[] = [
  [
    /^0A000 (a system column is not|each shard of \S+ could compute another value)/,
    "system columns over several shards",
  ],
  [/^0A000 login trigger /, "a login trigger that needs other shards"],
  [/^0A000 WHERE CURRENT OF is not supported in a sharded/, "WHERE CURRENT OF"],
  [
    /^0A000 the statement trigger .* would fire more than once/,
    "a statement trigger that needs the whole statement",
  ],
  [
    /^0A000 a trigger (or function )?cannot (use|write) other shards/,
    "a trigger that needs other shards during a write of several",
  ],
  [
    /^QR012 .*(would see only one shard's rows|can't read several shards while)|^0A000 a function that reads several shards in a commit|^0A000 cannot run .* on only one shard/,
    "code that can't ask other shards",
  ],
  [
    /^0A000 (can't find one shard for this write through|a rule that leaves a part|MERGE that inserts by the trigger)/,
    "writes through views",
  ],
  [
    /^0A000 (this statement needs rows of|the key for \S+ is not known|this statement could write other rows into each copy|\S+ is on another shard than)/,
    "a write that the planner can't place",
  ],
  [
    /^0A000 (rule|policy) ".*" on \S+ (cannot use the|needs rows of)|^0A000 a table with rules cannot be written/,
    "rules, and policies that need other shards",
  ],
  [
    /^0A000 (a definition inside another statement|EXPLAIN of a definition|(EXPLAIN ANALYZE|COPY) of a write on several)/,
    "EXPLAIN of a definition, and EXPLAIN ANALYZE or COPY of a write",
  ],
  [
    /^0A000 (two-phase commit by the client|SET TRANSACTION SNAPSHOT is not|a second shard in this REPEATABLE READ)/,
    "PREPARE TRANSACTION, foreign snapshots and DEFERRABLE",
  ],
  [
    /^0A000 a backslash with standard_conforming_strings off|^0A000 .*client_encoding/,
    "settings that change how a statement is read",
  ],
  [
    /^0A000 (DETACH PARTITION CONCURRENTLY|LOAD|(CREATE|DROP) TABLESPACE|COPY with a file.*) is not supported in a sharded/,
    "DETACH CONCURRENTLY, LOAD, tablespaces and files of the server",
  ],
  [/^0A000 currval\(\) or lastval\(\) in an insert/, "currval() in an insert that draws in a separate step"],
  [/^0A000 (locking rows of several tables|choosing the rows to lock by)/, "row locks"],
  [/^0A000 this TABLESAMPLE is not/, "TABLESAMPLE"],
  [/^0A000 (this MERGE|MERGE with a join as its source) is not/, "MERGE"],
  [/^0A000 (a write in WITH RECURSIVE|can't write the reference table)/, "writes in WITH"],
  [/^42P16 foreign key .* could refer to a row on another shard/, "foreign keys"],
  [
    /^42P16 (the sharded table \S+ would have no valid key|a key cannot have type|.* must contain its key|the rows of \S+ must be placed like)|^0A000 operator .* would change which keys are equal/,
    "a definition that conflicts with the key",
  ],
  [/^3F000 schema "pg_temp(_\d+)?" does not exist/, "only home has the temporary schema"],
];
