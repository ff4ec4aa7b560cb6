import path from "node:path";
import t from "tap";
import { z } from "zod";
import { writeCheckedJson } from "../src/durable-file.ts";
import { type Format, stamped } from "../src/formats.ts";
import { checkFileFormat, parseStored, readStored } from "../src/stored.ts";

const schema = z.strictObject({
  policy: z.string().default("majority"),
  nodes: z.array(z.strictObject({ id: z.string(), ports: z.object({ grpc: z.int() }) })),
});
const plain = { nodes: [{ id: "n1", ports: { grpc: 1 } }] };
const later = { colour: { of: "sky" }, nodes: [{ id: "n1", weight: 2, ports: { grpc: 1, quic: 2 } }] };
const by = (writer: Format["writer"], version = 1): Format => ({ version, writer });
const parse = (format: Format, value: unknown) => parseStored(format, schema, value, "x.json");

t.test("fields of a newer release are kept, at any depth", async (t) => {
  for (const writer of ["quorate", "both"] as const) {
    t.strictSame(parse(by(writer), later).data, { ...later, policy: "majority" });
  }
  t.notOk(parse(by("quorate"), { ...later, policy: 1 }).success, "known fields are still checked");
});

t.test("a typo is refused where people write", async (t) => {
  for (const key of ["polcy", "Policy", "ploicy", "grpc", "di"]) {
    for (const writer of ["people", "both"] as const) {
      t.match(parse(by(writer), { ...plain, [key]: "x" }).error?.issues, [{ keys: [key] }]);
    }
  }
  t.notOk(parse(by("people"), later).success, "in configuration every unknown key is one");
  const declared = { ...later, format: 1, optionalKeys: ["colour", "nodes.weight"] };
  t.strictSame(parse(by("people"), declared).data, { ...plain, policy: "majority" });
  t.match(parse(by("people"), { ...declared, polcy: "x" }).error?.issues, [{ keys: ["polcy"] }]);
});

t.test("a newer format is refused, and is not taken for damage", async (t) => {
  const refusal = { code: "newer_format", message: /x\.json has format 3, .* up to 2/ };
  t.ok(parse(by("people", 2), plain).success, "no version: the oldest");
  t.ok(parse(by("people", 2), { ...plain, format: 2 }).success);
  t.throws(() => parse(by("people", 2), { format: 3, other: "shape" }), refusal);
  t.throws(() => parse({ ...by("both", 2), versionKey: "version" }, { version: 3 }), refusal);
  for (const format of ["1", 0, 1.5, null]) {
    t.throws(() => parse(by("quorate", 2), { ...plain, format }), { code: "newer_format" });
  }
  const file = path.join(t.testdir(), "x.json");
  checkFileFormat(by("quorate", 2), file);
  await writeCheckedJson(file, stamped(by("quorate", 3), plain));
  await t.rejects(readStored(by("quorate", 2), schema, file), refusal);
  t.throws(() => checkFileFormat(by("quorate", 2), file), refusal);
});

t.test("the first format is not written where released programs refuse unknown keys", async (t) => {
  t.strictSame(stamped(by("both"), plain), plain);
  t.strictSame(stamped(by("both", 2), plain), { ...plain, format: 2 });
  t.strictSame(stamped(by("quorate"), plain), { ...plain, format: 1 });
});
