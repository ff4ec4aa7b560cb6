// needs: postgres
/** TLS of the native transport, once the kernel receives for the connection, and with epoll alone. */
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import * as net from "node:net";
import path from "node:path";
import { Duplex } from "node:stream";
import * as tls from "node:tls";
import { poll } from "@quorate/common";
import t, { type Test } from "tap";
import { type Relay, selfSigned, startRelay } from "./lib/start-relay.ts";

const pem = selfSigned();
/** More than it takes for the kernel to be given a connection. */
const calmPieces = 12;
const until = (what: string, condition: () => boolean | Promise<boolean>) =>
  poll(condition, { timeoutMs: 60_000, intervalMs: 1, what });

/** Its records go out by `wire`, which a test may replace. */
class Client {
  readonly plain: net.Socket;
  readonly secure: tls.TLSSocket;
  readonly sent: Buffer[] = [];
  readonly heard: Buffer[] = [];
  missing = 0;
  wire = async (records: Buffer): Promise<unknown> =>
    new Promise((resolve) => this.plain.write(records, resolve));

  constructor(port: number) {
    this.plain = net.connect({ port, host: "127.0.0.1", noDelay: true }).on("error", () => {});
    const socket = new Duplex({
      read() {},
      write: (records, _, done) => void this.wire(records).then(() => done()),
    });
    this.plain.on("data", (records) => socket.push(records));
    this.secure = tls.connect({ socket, rejectUnauthorized: false }).on("error", () => {});
    this.secure.on("data", (part: Buffer) => {
      this.heard.push(part);
      this.missing -= part.length;
    });
  }

  send(length: number): void {
    const bytes = randomBytes(length);
    this.sent.push(bytes);
    this.missing += length;
    this.secure.write(bytes);
  }

  async isEchoed(): Promise<boolean> {
    await until("the echo", () => this.missing <= 0);
    return Buffer.concat(this.heard).equals(Buffer.concat(this.sent));
  }
}

async function calmClient(t: Test, relay: Relay): Promise<Client> {
  const before = await relay.ask();
  const client = new Client(relay.port);
  t.teardown(() => void client.plain.destroy());
  // The relay pauses links now and then, which takes them from the kernel. Its link to the server counts, too.
  for (
    let at = 0;
    at < calmPieces || (before.uring && (await relay.ask()).streams < before.streams + 2);
    at++
  ) {
    if (at === 100) {
      throw new Error("the kernel never receives for a connection with TLS");
    }
    client.send(20);
    await client.isEchoed();
  }
  return client;
}

for (const uring of [true, false]) {
  t.test(uring ? "io_uring where there is one" : "epoll", async (t) => {
    const relay = await startRelay(t, uring, pem);

    await t.test("records that come in small pieces, the largest too", async (t) => {
      const client = await calmClient(t, relay);
      client.wire = async (records) => {
        const step = records.length < 100 ? 1 : 1500;
        for (let at = 0; at < records.length; at += step) {
          client.plain.write(records.subarray(at, at + step));
          await relay.ask();
        }
      };
      for (const length of [1, 30, 16_384, 5, 40_000]) {
        client.send(length);
      }
      t.ok(await client.isEchoed());
    });

    await t.test("a client that doesn't read gets everything later", async (t) => {
      const client = await calmClient(t, relay);
      client.plain.pause();
      client.send(24_000_000);
      await until("the relay to queue", async () => (await relay.ask()).mostQueued > 256 * 1024);
      client.plain.resume();
      t.ok(await client.isEchoed());
    });

    await t.test("a damaged record ends the connection, and nothing of it is passed on", async (t) => {
      const client = await calmClient(t, relay);
      const before = await relay.ask();
      client.wire = async (records) => client.plain.write(Buffer.from(records).fill(0, 10, 26));
      client.send(50);
      await until("the end", () => client.plain.closed);
      t.equal((await relay.ask()).bytes, before.bytes);
    });

    await t.test("what comes together with close_notify is passed on", async (t) => {
      const client = await calmClient(t, relay);
      const before = await relay.ask();
      const held: Buffer[] = [];
      client.wire = async (records) => held.push(Buffer.from(records));
      client.send(50);
      client.secure.end();
      await until("both records", () => held.length === 2);
      client.plain.write(Buffer.concat(held));
      await until("the end", () => client.plain.closed);
      t.ok((await relay.ask()).bytes >= before.bytes + 50);
    });

    await t.test("key updates in both directions, and close_notify when the server ends", async (t) => {
      const messages = path.join(t.testdir(), "messages");
      const args = [
        "s_client",
        "-connect",
        `127.0.0.1:${relay.port}`,
        "-tls1_3",
        "-msg",
        "-msgfile",
        messages,
      ];
      const client = spawn("openssl", args);
      t.teardown(() => void client.kill());
      const closed = once(client, "close");
      let said = "";
      for (const stream of [client.stdout, client.stderr]) {
        stream.on("data", (part) => {
          said += part;
        });
      }
      for (let update = 1; update <= 3; update++) {
        for (let at = 0; at < calmPieces; at++) {
          client.stdin.write(`line ${update} ${at}\n`);
          await until("the echo", () => said.includes(`line ${update} ${at}\n`));
        }
        client.stdin.write("K\n");
        await until("the key update", () => said.match(/KEYUPDATE/g)?.length === update);
      }
      client.stdin.write("bye\n");
      await closed;
      t.match(said, "bye\n");
      const received = readFileSync(messages, "utf8").match(/(?<=<<< .*)(KeyUpdate|close_notify)/g);
      t.same(received, ["KeyUpdate", "KeyUpdate", "KeyUpdate", "close_notify"]);
    });

    await until("all links to be gone", async () => (await relay.ask()).links === 0);
    t.same((await relay.ask()).bugs, []);
  });
}
