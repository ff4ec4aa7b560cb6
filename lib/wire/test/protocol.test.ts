/** PostgreSQL's protocol, without a server. */
import * as fc from "fast-check";
import t from "tap";
import { nameIn } from "../src/buffer.ts";
import { message, startup } from "../src/build.ts";
import { be } from "../src/codec.ts";
import { rowShape } from "../src/row-shape.ts";
import { mockVerifier, readVerifier, ScramClient, ScramServer } from "../src/scram.ts";
import { readStartupPacket, splitOptions } from "../src/startup-packet.ts";

t.test("the shape of rows: names, types and modifiers, as PostgreSQL compares them", async () => {
  type Column = {
    name: string;
    table: number;
    number: number;
    type: number;
    modifier: number;
    format: number;
  };
  const described = (columns: readonly Column[]): Buffer => {
    const parts = columns.map(({ name, table, number, type, modifier, format }) => {
      const tail = Buffer.alloc(18);
      tail.writeInt32BE(table, 0);
      tail.writeInt16BE(number, 4);
      tail.writeInt32BE(type, 6);
      tail.writeInt16BE(4, 10);
      tail.writeInt32BE(modifier, 12);
      tail.writeInt16BE(format, 16);
      return Buffer.concat([Buffer.from(`${name}\0`), tail]);
    });
    return message(be.rowDescription, Buffer.from([columns.length >>> 8, columns.length & 255]), ...parts);
  };
  const shape = (columns: readonly Column[], before = 0): number => {
    const bytes = described(columns);
    return rowShape(Buffer.concat([Buffer.alloc(before), bytes]), before, before + bytes.length);
  };
  const column = fc.record({
    name: fc.stringMatching(/^[a-z?]{0,9}$/),
    table: fc.nat(),
    number: fc.nat(1_600),
    type: fc.nat(),
    modifier: fc.integer({ min: -1, max: 0x7fff_ffff }),
    format: fc.nat(1),
  });
  await fc.assert(
    fc.property(fc.array(column, { maxLength: 6 }), fc.nat(9), fc.nat(), (columns, before, other) => {
      const wanted = shape(columns);
      const elsewhere = columns.map((each) => ({
        ...each,
        table: other,
        number: 7,
        format: 1 - each.format,
      }));
      const differs = columns.map((_, at) =>
        (["name", "type", "modifier"] as const).map((what) => {
          const changed = { ...(columns[at] as Column) };
          if (what === "name") {
            changed.name += "x";
          } else {
            changed[what] ^= 1;
          }
          return shape(columns.with(at, changed));
        }),
      );
      return wanted !== 0 && shape(elsewhere, before) === wanted && !differs.flat().includes(wanted);
    }),
  );
});

t.test("startup packets: what goes in comes out, and nothing else is believed", async (t) => {
  const word = fc.stringMatching(/^[a-z_][a-z0-9_ ]{0,12}$/);
  await fc.assert(
    fc.property(
      fc.uniqueArray(fc.tuple(word, word), { selector: ([name]) => name, maxLength: 8 }),
      (pairs) => {
        const bytes = startup(pairs);
        const packet = readStartupPacket(bytes, 0, bytes.length);
        return packet.kind === "startup" && JSON.stringify([...packet.parameters]) === JSON.stringify(pairs);
      },
    ),
  );
  await fc.assert(
    fc.property(fc.uint8Array({ maxLength: 64 }), (bytes) => {
      const packet = readStartupPacket(Buffer.from(bytes), 0, bytes.length);
      return !("bytes" in packet) || packet.bytes <= bytes.length;
    }),
  );
  t.same(readStartupPacket(Buffer.from([0, 0, 0, 7]), 0, 4).kind, "foreign");
  t.same(readStartupPacket(Buffer.from([0x7f, 0xff, 0xff, 0xff]), 0, 4).kind, "foreign");
  t.same(readStartupPacket(Buffer.from([0x16, 3]), 0, 2).kind, "direct-tls");
  t.same(splitOptions("-c a=1 --b-c=2\\ 3 -cd=4"), {
    settings: [
      ["a", "1"],
      ["b_c", "2 3"],
      ["d", "4"],
    ],
  });
  t.same(splitOptions("-S 8192 -fs -fh"), {
    settings: [
      ["work_mem", "8192"],
      ["enable_seqscan", "off"],
      ["enable_hashjoin", "off"],
    ],
  });
  for (const invalid of ["-x", "-fx", "-S"]) {
    t.same(splitOptions(invalid), { invalid });
  }
});

t.test("SCRAM: a client with the keys gets in, others don't", async (t) => {
  // RFC 7677's example, as Postgres would store it.
  const verifier = readVerifier(
    "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=",
  );
  if (verifier === undefined) {
    throw new Error("the example is not a verifier");
  }
  const login = (password: string) => {
    const client = new ScramClient({ password });
    const server = new ScramServer(verifier, undefined, false);
    const first = server.first(client.first());
    if (first.kind !== "continue") {
      return { result: first, client };
    }
    return { result: server.final(client.final(first.text) ?? ""), client };
  };
  const { result, client } = login("pencil");
  t.equal(result.kind, "ok");
  t.equal(result.kind === "ok" && client.verify(result.text), true);
  t.equal(login("pencils").result.kind, "wrong");
  if (result.kind === "ok") {
    // What the proof has revealed logs in elsewhere, without a password.
    const next = new ScramClient(result.keys);
    const server = new ScramServer(verifier, undefined, false);
    const first = server.first(next.first());
    t.equal(first.kind === "continue" && server.final(next.final(first.text) ?? "").kind, "ok");
    const other = new ScramServer(mockVerifier(Buffer.alloc(32), "x"), undefined, false).first(next.first());
    t.equal(
      other.kind === "continue" ? next.final(other.text) : "",
      undefined,
      "another verifier is refused",
    );
  }
  const plain = new ScramServer(verifier, undefined, true);
  t.equal(plain.first("y,,n=,r=abc").kind, "malformed", "a downgrade is noticed");
  await fc.assert(
    fc.property(fc.string({ maxLength: 80 }), (text) => {
      const server = new ScramServer(verifier, undefined, false);
      server.first("n,,n=,r=abc");
      return server.final(text).kind !== "ok";
    }),
  );
});

t.test("a name is the same string, however often and wherever it comes", async (t) => {
  const texts = [
    "",
    "P_0",
    "P_1",
    "Q_0",
    "p0P",
    "0Pp",
    "\xe9",
    "x".repeat(32),
    "y".repeat(33),
    "lrupsc_1_0",
    "lrupsc_1_1",
  ];
  for (let round = 0; round < 3; round++) {
    for (const text of texts) {
      const bytes = Buffer.from(`ab${text}\0P_0`, "latin1");
      t.equal(nameIn(bytes, 2, 2 + text.length), text);
    }
  }
});
