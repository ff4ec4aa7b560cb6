/** A collector for tests: takes OTLP over HTTP, and reads the protobuf without OpenTelemetry's code. */
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { poll } from "@quorate/common";

export type Span = {
  trace: string;
  id: string;
  parent: string;
  name: string;
  ms: number;
  attributes: Record<string, string>;
};

/** The values of one field of a message. */
function fields(bytes: Buffer, wanted: number): Buffer[] {
  let at = 0;
  const varint = (): number => {
    const byte = bytes[at++] ?? 0;
    return byte < 128 ? byte : byte - 128 + 128 * varint();
  };
  const found: Buffer[] = [];
  while (at < bytes.length) {
    const tag = varint();
    const length = { 1: 8, 5: 4 }[tag & 7] ?? varint() * Number((tag & 7) === 2);
    if (tag >> 3 === wanted) {
      found.push(bytes.subarray(at, at + length));
    }
    at += length;
  }
  return found;
}

const one = (bytes: Buffer, field: number): Buffer => fields(bytes, field)[0] ?? Buffer.of();
const spanOf = (bytes: Buffer): Span => ({
  trace: one(bytes, 1).toString("hex"),
  id: one(bytes, 2).toString("hex"),
  parent: one(bytes, 4).toString("hex"),
  name: String(one(bytes, 5)),
  ms: Number(one(bytes, 8).readBigUInt64LE() - one(bytes, 7).readBigUInt64LE()) / 1e6,
  attributes: Object.fromEntries(
    fields(bytes, 9).map((pair) => [one(pair, 1), String(one(one(pair, 2), 1))]),
  ),
});

export async function startCollector(t: { teardown(end: () => unknown): void }) {
  const spans: Span[] = [];
  const server = createServer(async (request, response) => {
    const body = Buffer.concat(await request.toArray());
    spans.push(
      ...fields(body, 1)
        .flatMap((each) => fields(each, 2))
        .flatMap((each) => fields(each, 2))
        .map(spanOf),
    );
    response.end();
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.teardown(() => void server.close());
  const newTrace = () => {
    const id = randomBytes(16).toString("hex");
    const named = (name: RegExp) => spans.filter((span) => span.trace === id && name.test(span.name));
    return {
      comment: `/*traceparent='00-${id}-00f067aa0ba902b7-01'*/`,
      named,
      async has(name: RegExp, count = 1): Promise<Span[]> {
        await poll(async () => named(name).length >= count, {
          what: `${count} of ${name}`,
          timeoutMs: 20_000,
        });
        return named(name);
      },
    };
  };
  return { url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, spans, newTrace };
}
