// needs: postgres
import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import { test } from "tap";
import { NetLink, NetTransport } from "../src/transport/net-transport.ts";

test("short messages to a server with TLS don't take a slab each", async (t) => {
  const transport = new NetTransport((error) => t.fail(String(error)));
  const [link, socket] = [new NetLink(transport), new tls.TLSSocket(new net.Socket())];
  const written: Buffer[] = [];
  socket.write = (bytes: Buffer) => written.push(bytes) > 0;
  link.start(socket, { data() {}, drained() {}, closed() {} });
  const texts = Array.from({ length: 100 }, (_, at) => `message ${at}`);
  for (const text of texts) {
    transport.turn(() => link.send(Buffer.from(text), 0, text.length));
  }
  t.same(written.map(String), texts);
  t.ok(new Set(written.map(({ buffer }) => buffer)).size <= 2);
  await once(socket.destroy(), "close");
});
