// needs: postgres
/** What two gateway processes say to each other arrives whole, whatever pieces it comes in, and at little cost. */
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { type Duplex, duplexPair } from "node:stream";
import { buffer } from "node:stream/consumers";
import { poll } from "@quorate/common";
import t from "tap";
import { Channel, type Question } from "../src/takeover/channel.ts";

const asSocket = (stream: Duplex): Socket => stream as unknown as Socket;

async function bytesOf(questions: readonly Question[]): Promise<Buffer> {
  const [near, far] = duplexPair();
  const channel = new Channel(asSocket(near), async () => undefined);
  for (const each of questions) {
    void channel.ask(each);
  }
  near.end();
  return buffer(far);
}

/** What is heard when they come in pieces of this size. */
async function heardIn(pieces: number, bytes: Buffer, count: number): Promise<readonly Question[]> {
  const heard: Question[] = [];
  const [near, far] = duplexPair();
  const channel = new Channel(asSocket(near), async (question) => heard.push(question));
  for (let at = 0; at < bytes.length; at += pieces) {
    far.write(bytes.subarray(at, at + pieces));
  }
  await poll(() => heard.length === count, { what: "all questions", timeoutMs: 60_000 });
  near.destroy();
  await channel.closed;
  return heard;
}

t.test("in any pieces", async (t) => {
  const questions: Question[] = [
    { kind: "stop" },
    { kind: "command", words: ["PAUSE", "shop"] },
    { kind: "adopt", worker: 1, clients: new Uint8Array(300).fill(7) },
    { kind: "serve", version: 1 },
  ];
  const bytes = await bytesOf(questions);
  for (const pieces of [1, 3, 4, 5, 100, bytes.length]) {
    t.same(await heardIn(pieces, bytes, questions.length), questions, `${pieces} bytes at a time`);
  }
});

t.test("a long one costs little processor time", async (t) => {
  const clients = new Uint8Array(32_000_000).fill(7);
  const bytes = await bytesOf([{ kind: "adopt", worker: 0, clients }]);
  const before = process.cpuUsage();
  const [heard] = await heardIn(64 * 1024, bytes, 1);
  const { user, system } = process.cpuUsage(before);
  t.ok(heard?.kind === "adopt" && Buffer.from(heard.clients).equals(clients));
  t.ok(user + system < 1_500_000, `${(user + system) / 1e6} s`);
});

t.test("the last answer arrives, even if its reader writes before it reads on", async (t) => {
  const name = `\0quorate-channel-${process.pid}`;
  const server = createServer().listen(name);
  t.teardown(() => server.close());
  const slow = connect(name);
  const [accepted] = (await once(server, "connection")) as [Socket];
  const paused = Promise.withResolvers<void>();
  const closing = Promise.withResolvers<void>();

  const old: Channel = new Channel(accepted, async () => {
    void old.ask({ kind: "stop" });
    await paused.promise;
    setImmediate(() => {
      void old.close();
      closing.resolve();
    });
    return true;
  });
  const next = new Channel(slow, async () => {
    slow.pause();
    paused.resolve();
    await closing.promise;
    setImmediate(() => slow.resume());
  });

  t.equal(await next.ask({ kind: "serve", version: 1 }), true);
  await Promise.all([old.closed, next.closed]);
  t.equal(await next.ask({ kind: "stop" }), undefined, "then the other process is gone");
});
