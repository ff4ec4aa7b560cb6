import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { statusOf } from "@quorate/lab/samples/statuses.ts";
import { type SidecarHandlers, startSidecarServer } from "@quorate/proto";
import t from "tap";
import { askStatus } from "../src/kept-clients.ts";

t.test("questions share a connection for as long as it works", async (t) => {
  const handlers = { getStatus: async () => statusOf("n1") } as Partial<SidecarHandlers> as SidecarHandlers;
  const server = await startSidecarServer({ host: "127.0.0.1", port: 0, onError: () => {} }, handlers);
  const sockets: Socket[] = [];
  const relay = createServer((socket) => {
    sockets.push(socket);
    const onward = connect(server.port, "127.0.0.1").on("error", () => {});
    socket.on("error", () => {}).on("close", () => onward.destroy());
    socket.pipe(onward).pipe(socket);
  }).listen(0, "127.0.0.1");
  t.teardown(() => {
    relay.close();
    for (const socket of sockets) {
      socket.destroy();
    }
    return server.stop();
  });
  await once(relay, "listening");
  const ask = (deadlineMs = 60_000) =>
    askStatus(`127.0.0.1:${(relay.address() as AddressInfo).port}`, deadlineMs);

  await ask();
  await ask();
  t.equal(sockets.length, 1);

  sockets[0]?.unpipe();
  sockets[0]?.once("data", () => sockets[0]?.resetAndDestroy()).resume();
  t.match(await ask(), { node: "n1" }, "a connection that breaks is replaced at once");
  t.equal(sockets.length, 2);

  sockets[1]?.unpipe();
  await t.rejects(ask(100), { code: "rpc_timeout" });
  t.match(await ask(), { node: "n1" }, "one that hangs is not used again");
  t.equal(sockets.length, 3);
});
