/**
 * What the sharding code relies on inside PostgreSQL, without a patch and where no compiler would notice a change.
 * docs/internals/porting.md says what each reliance is for.
 */

export type Reliance = {
  /** The file in extension/src/sharding/ that must be checked if the reliance no longer holds. */
  readonly user: string;
  readonly claim: string;
  /** In PostgreSQL's src/backend/. */
  readonly file: string;
  /** The function that is looked at. Otherwise it is the whole file. */
  readonly within?: string;
  /** Pieces of code that it must have, apart from white space. */
  readonly has?: readonly string[];
  readonly lacks?: RegExp;
};

/** Returns undefined if the file doesn't exist. */
export type ReadSource = (file: string) => string | undefined;

export const reliances: readonly Reliance[] = [
  {
    user: "catalog/queries.c",
    claim: "the queries of foreign keys fire no triggers, by which the guards tell them from others",
    file: "utils/adt/ri_triggers.c",
    within: "ri_PerformCheck",
    has: ["SPI_execute_snapshot(", "false, false, limit)"],
  },
  {
    user: "planner/notes.c",
    claim: "a copy of a range table entry has the fields of all kinds",
    file: "../include/nodes/parsenodes.h",
    within: "RangeTblEntry",
    lacks: /custom_copy_equal|no_copy|copy_as|\bunion\s*\{/,
  },
  {
    user: "transaction/stamps.h",
    claim: "a copy of a snapshot keeps speculativeToken",
    file: "utils/time/snapmgr.c",
    within: "CopySnapshot",
    has: ["memcpy(newsnap, snapshot, sizeof(SnapshotData))"],
  },
  {
    user: "transaction/stamps.h",
    claim: "the management of snapshots leaves speculativeToken alone",
    file: "utils/time/snapmgr.c",
    lacks: /speculativeToken/,
  },
  {
    user: "transaction/stamps.h",
    claim: "taking a snapshot leaves speculativeToken alone",
    file: "storage/ipc/procarray.c",
    lacks: /speculativeToken/,
  },
  {
    user: "transaction/stamps.h",
    claim: "an ordinary snapshot's visibility test leaves speculativeToken alone",
    file: "access/heap/heapam_visibility.c",
    within: "HeapTupleSatisfiesMVCC",
    lacks: /speculativeToken/,
  },
  {
    user: "state/wrappers.c",
    claim: "a node runs the function that has been set last",
    file: "executor/execProcnode.c",
    within: "ExecProcNodeFirst",
    has: ["node->ExecProcNode = node->ExecProcNodeReal"],
  },
  {
    user: "triggers/waiting.c",
    claim: "a trigger's function is looked up only if the execution has none yet",
    file: "commands/trigger.c",
    within: "ExecCallTriggerFunc",
    has: ["if (finfo->fn_oid == InvalidOid) fmgr_info("],
  },
  {
    user: "sequences/sequence_calls.c",
    claim: "COPY takes a column's default from the relation cache",
    file: "access/common/tupdesc.c",
    within: "TupleDescGetDefault",
    has: ["stringToNode(attrdef[i].adbin)"],
  },
];

const withoutSpace = (code: string): string => code.replace(/\s+/g, "");

/** The definition of a function or a struct. In PostgreSQL's style, only its end has a brace at the start of a line. */
function definitionIn(source: string, name: string): string | undefined {
  return new RegExp(`^(?:${name}\\(|typedef struct ${name}$)[^]*?^\\}`, "m").exec(source)?.[0];
}

function holds({ file, within, has = [], lacks }: Reliance, read: ReadSource): boolean {
  const source = read(file);
  const code = source !== undefined && within !== undefined ? definitionIn(source, within) : source;
  return (
    code !== undefined &&
    has.every((piece) => withoutSpace(code).includes(withoutSpace(piece))) &&
    lacks?.test(code) !== true
  );
}

/** One line for each reliance that this source of PostgreSQL doesn't support. */
export const brokenReliances = (read: ReadSource): string[] =>
  reliances.filter((each) => !holds(each, read)).map(({ user, claim }) => `${user}: ${claim}`);
