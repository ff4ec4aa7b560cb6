/** The gateway's side of docs/internals/shard-protocol.md. regress/test/gateway-protocol.test.ts has the shard's side. */
import { readFileSync } from "node:fs";
import { message } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readError } from "@quorate/wire/errors.ts";
import { test } from "tap";
import { errorCondition, isIndexProgress, readShardNotice } from "../src/backend/extension-protocol.ts";

type Fields = Record<string, string | undefined>;

const vectors: {
  notices: Record<string, { fields: Fields; read: { clock?: string; bytes?: string } | null }>;
  indexProgress: Fields;
  errors: Record<string, { fields: Fields; condition: string | null }>;
} = JSON.parse(readFileSync(new URL("../../extension/test/gateway-protocol.json", import.meta.url), "utf8"));

const present = (fields: Fields): [string, string][] =>
  Object.entries(fields).flatMap(([letter, value]) => (value === undefined ? [] : [[letter, value]]));

function conditionIn(fields: Fields): string | null {
  const text = present(fields).map(([letter, value]) => `${letter}${value}\0`);
  const bytes = message(be.error, `${text.join("")}\0`);
  return errorCondition(readError(bytes, 0, bytes.length)) ?? null;
}

test("notices are read by their channel", async (t) => {
  for (const [name, { fields, read }] of Object.entries(vectors.notices)) {
    const wanted = read && {
      ...read,
      ...(read.clock !== undefined && { clock: BigInt(read.clock) }),
      ...(read.bytes !== undefined && { bytes: Buffer.from(read.bytes) }),
    };
    t.strictSame(readShardNotice(new Map(present(fields))) ?? null, wanted, name);
    t.notOk(isIndexProgress(new Map(present(fields))), `${name} is no progress`);
  }
  t.ok(isIndexProgress(new Map(present(vectors.indexProgress))));
});

test("an error's condition is read from its field, and never from its DETAIL", async (t) => {
  for (const [name, { fields, condition }] of Object.entries(vectors.errors)) {
    t.equal(conditionIn(fields), condition, name);
    t.equal(conditionIn({ ...fields, D: "Other words." }), condition, `${name}, by the field alone`);
    t.equal(conditionIn({ ...fields, d: undefined }), null, `${name}, without the field`);
    t.equal(conditionIn({ ...fields, d: "integer", D: "Other words." }), null, `${name}, control`);
  }
});
