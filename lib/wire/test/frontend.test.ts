/** The reader of a client's messages. */
import * as fc from "fast-check";
import { serialize } from "pg-protocol";
import t from "tap";
import { message } from "../src/build.ts";
import { fe } from "../src/codec.ts";
import { BindReader, FrontendReader, messageAt, target } from "../src/frontend.ts";

const options = { seed: 47, numRuns: 300 };
const name = fc.stringMatching(/^[a-z_0-9]{0,60}$/);
/** Zeros around it would end a name that has no end of its own. */
const amongOthers = (bytes: Buffer) => Buffer.concat([Buffer.alloc(3), bytes, Buffer.alloc(9)]);

function valuesOf(bytes: Buffer, start: number, end: number): (string | Buffer | null)[] | undefined {
  const reader = new BindReader();
  const values: (string | Buffer | null)[] = [];
  if (!reader.begin(bytes, start, end)) {
    return undefined;
  }
  while (values.length < reader.count) {
    if (!reader.readValue(bytes)) {
      return undefined;
    }
    const value = bytes.subarray(reader.valueAt, reader.valueEnd);
    values.push(reader.form === "null" ? null : reader.form === "text" ? value.toString() : value);
  }
  return reader.formatsFit && reader.resultFormatCount(bytes) >= 0 ? values : undefined;
}

t.test("it finds what a driver has written", async (t) => {
  const value = fc.oneof(
    fc.constant(null),
    fc.string(),
    fc.uint8Array().map((each) => Buffer.from(each)),
  );
  const request = fc.record({
    statement: name,
    portal: name,
    text: fc.stringMatching(/^[ -~]{0,200}$/),
    types: fc.array(fc.nat()),
    values: fc.array(value),
    rows: fc.nat(),
  });
  for (const given of await fc.sample(request, { ...options, numRuns: 100 })) {
    const { statement, portal, text, types, values, rows } = given;
    const bytes = Buffer.concat([
      serialize.parse({ name: statement, text, types }),
      serialize.bind({ portal, statement, values }),
      serialize.describe({ type: "P", name: portal }),
      serialize.execute({ portal, rows }),
      serialize.close({ type: "S", name: statement }),
      serialize.sync(),
      serialize.query(text),
    ]);
    const reader = new FrontendReader();
    const textOf = () => bytes.toString("utf8", reader.rest, reader.textEnd(bytes));
    const fields: Record<number, () => unknown[]> = {
      [fe.parse]: () => [reader.statement(bytes), textOf(), reader.parameterTypes(bytes)?.length],
      [fe.bind]: () => [
        reader.portal(bytes),
        reader.statement(bytes),
        valuesOf(bytes, reader.rest, reader.next),
      ],
      [fe.describe]: () => [reader.target, reader.portal(bytes), reader.hasUnnamedPortal],
      [fe.execute]: () => [reader.portal(bytes), reader.maxRows(bytes), reader.endsRequest],
      [fe.close]: () => [reader.target, reader.statement(bytes), reader.hasUnnamedStatement],
      [fe.sync]: () => [reader.endsRequest],
      [fe.query]: () => [textOf(), reader.endsRequest],
    };
    const found: unknown[] = [];
    for (reader.read(bytes, 0, bytes.length); reader.isReadable; reader.readNext(bytes)) {
      found.push(fields[reader.type]?.());
    }
    t.strictSame(found, [
      [statement, text, 2 + 4 * types.length],
      [portal, statement, values],
      [target.portal, portal, portal === ""],
      [portal, rows, false],
      [target.statement, statement, statement === ""],
      [true],
      [text, true],
    ]);
  }
});

t.test("only what may be long is readable before it is complete", async (t) => {
  const readableFrom = (whole: Buffer): number => {
    const bytes = amongOthers(whole);
    const partial = Array.from({ length: whole.length + 1 }, (_, length) => messageAt(bytes, 3, 3 + length));
    t.equal(
      partial.findIndex(({ isPartial }) => !isPartial),
      whole.length,
    );
    t.equal(
      partial.findIndex((each) => each.is(whole[0] as number)),
      whole.length,
    );
    return partial.findIndex(({ isReadable }) => isReadable);
  };
  t.equal(readableFrom(serialize.query("select 1")), 5);
  t.equal(readableFrom(serialize.copyData(Buffer.alloc(9))), 5);
  t.equal(readableFrom(serialize.bind({ portal: "p", statement: "s", values: ["1"] })), 9);
  for (const whole of [
    serialize.parse({ name: "s", text: "select 1" }),
    serialize.describe({ type: "S", name: "s" }),
    serialize.execute({ portal: "p" }),
    serialize.close({ type: "P", name: "p" }),
    serialize.copyFail("no"),
    serialize.sync(),
  ]) {
    t.equal(readableFrom(whole), whole.length);
  }
});

t.test("malformed messages", async (t) => {
  const read = (type: number, body: string) => {
    const whole = message(type, body);
    return messageAt(amongOthers(whole), 3, 3 + whole.length + 9);
  };
  for (const [type, bad, good] of [
    [fe.parse, "s", "s\0\0"],
    [fe.parse, "s\0", "s\0text\0\0\0"],
    [fe.parse, "\0abc", "\0text\0abcdef"],
    [fe.bind, "p\0s", "p\0s\0"],
    [fe.describe, "", "P\0"],
    [fe.close, "\0", "S\0"],
    [fe.execute, "p", "p\0"],
    [fe.sync, "\0", ""],
    [fe.flush, "x", ""],
  ] as const) {
    t.same([read(type, bad).isReadable, read(type, good).isReadable], [false, true], JSON.stringify(bad));
  }
  const [parse, execute] = [message(fe.parse, "\0text\0\0\x01abc"), message(fe.execute, "\0abc")];
  t.equal(messageAt(parse).parameterTypes(parse), undefined);
  t.equal(messageAt(execute).maxRows(execute), undefined);
});

t.test("lengths have PostgreSQL's bounds", async (t) => {
  const accepts = (type: number, length: number): boolean => {
    const header = Buffer.of(type, 0, 0, 0, 0);
    header.writeInt32BE(length, 1);
    return new FrontendReader().read(header, 0, 5);
  };
  t.same(
    [-1, 3, 4, 10_000, 10_001].map((length) => accepts(fe.execute, length)),
    [false, false, true, true, false],
  );
  t.same(
    [2 ** 30 - 1, 2 ** 30].map((length) => accepts(fe.bind, length)),
    [true, false],
  );
});

t.test("values never reach beyond their message", async (t) => {
  const bytes = fc.array(fc.constantFrom(0, 0, 0, 0, 0, 1, 1, 2, 255), { maxLength: 30, size: "max" });
  let readable = 0;
  await fc.assert(
    fc.property(bytes, (given) => {
      const [one, other] = [0, 255].map((filler) => {
        const padded = Buffer.concat([Buffer.from(given), Buffer.alloc(20, filler)]);
        return valuesOf(padded, 0, given.length);
      });
      readable += Number(one !== undefined);
      return JSON.stringify(one) === JSON.stringify(other);
    }),
    { ...options, numRuns: 3_000 },
  );
  t.ok(readable > 10, "control: some are well formed");
});
