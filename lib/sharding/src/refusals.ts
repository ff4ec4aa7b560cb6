/** What a sharded database can't do, and what to do instead. The ids last. */

type Words = { readonly message: (name: string) => string; readonly hint: string };

const refusals = {
  several_shards: {
    message: (name) => `this statement needs rows of ${name} from several shards`,
    hint: "Compare the key of each sharded table with one value. Or read the rows in a statement of their own.",
  },
  compares_ctid: {
    message: (name) => `this statement needs rows of ${name} from several shards, but compares their ctid`,
    hint: "Each shard has its own values of ctid. Write ctid IN (SELECT ctid …) instead of =, compare the primary key, or name one key.",
  },
  calls_declared: {
    message: (name) =>
      `this statement needs rows of ${name} from several shards, but calls a declared function`,
    hint: "A declared function runs on the shard of one key. Name that key, or remove the declaration with quorate.unshard_function().",
  },
  several_places: {
    message: (name) => `${name} is on another shard than the rest of this statement`,
    hint: "Use it in a statement of its own. A small table can become a reference table.",
  },
  draws_apart: {
    message: (name) => `can't call ${name} in this write of a sharded table, because sequences count at home`,
    hint: "Leave the column out, or write DEFAULT, so that its default draws the value. Or draw the values first, and pass them as parameters.",
  },
  locks_apart: {
    message: (name) => `can't lock rows of a sharded table together with ${name}`,
    hint: "Lock only the sharded table, with FOR UPDATE OF. Lock the other table in a statement of its own.",
  },
  key_unknown: {
    message: (name) => `the key for ${name} is not known before the statement runs`,
    hint: "Give the key as a literal or a parameter of the key's type.",
  },
  reference_differs: {
    message: (name) => `this statement could write other rows into each copy of the reference table ${name}`,
    hint: "Read what it needs from volatile functions, volatile defaults or other tables first, and pass that as parameters.",
  },
  reference_from_shards: {
    message: (name) =>
      `can't write the reference table ${name} in a statement that uses rows of several keys`,
    hint: "Read or write the sharded tables in a statement of their own, in the same transaction, and pass on the values as parameters.",
  },
  arguments_differ: {
    message: (name) => `each shard could call ${name} with other arguments`,
    hint: "Compute the values first, and pass them as parameters.",
  },
  shards_differ: {
    message: (name) => `each shard of ${name} could compute another value for a part of this statement`,
    hint: "Compute the value first, or name the key. Don't use system columns.",
  },
  sets_with_rows: {
    message: (name) => `can't call ${name} in a statement that uses tables`,
    hint: "Call it in a statement of its own.",
  },
  map_call: {
    message: (name) => `${name} must be the same on all shards`,
    hint: "Call it in a plain SELECT with constant arguments, without tables or other functions.",
  },
  through_view: {
    message: (name) => `can't find one shard for this write through the view ${name}`,
    hint: "Give one value for the view's column that shows the key. Or write to its tables.",
  },
  table_from_query: {
    message: (name) => `can't make ${name} from a temporary table in a sharded database`,
    hint: "Use CREATE TABLE, then INSERT … SELECT.",
  },
  too_complex: {
    message: (name) => `${name} is too complex to find its shard`,
    hint: "Split it into several statements.",
  },
  current_of: {
    message: (name) => `${name} is not supported in a sharded database`,
    hint: "Select the primary key in the cursor's query, and name the row by that key.",
  },
  unsupported: {
    message: (name) => `${name} is not supported in a sharded database`,
    hint: "If it concerns only one shard, connect to that shard.",
  },
} as const satisfies Record<string, Words>;

export type RefusalId = keyof typeof refusals;
export const refusalIds = Object.keys(refusals) as readonly RefusalId[];

/** `name`: of the table, function or statement that it is about. */
export type Refusal = { readonly id: RefusalId; readonly name: string };

export type RefusedPlan = { readonly kind: "refused"; readonly refusal: Refusal };

export type ClientError = { readonly code: string; readonly message: string; readonly hint?: string };

export function errorOf({ id, name }: Refusal): Required<ClientError> {
  const { message, hint }: Words = refusals[id];
  return { code: id === "too_complex" ? "54001" : "0A000", message: message(name), hint };
}

export const refused = (id: RefusalId, name: string) => ({ kind: "refused", refusal: { id, name } }) as const;
