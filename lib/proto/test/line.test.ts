import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { poll } from "@quorate/common";
import t from "tap";
import { connectSidecar } from "../src/index.ts";

t.test("a connection that stays silent is made anew, and its calls keep waiting", async (t) => {
  const sockets: Socket[] = [];
  const silent = createServer((socket) => sockets.push(socket.on("error", () => undefined)));
  await once(silent.listen(0, "127.0.0.1"), "listening");
  const client = connectSidecar(`127.0.0.1:${(silent.address() as AddressInfo).port}`);
  t.teardown(() => {
    client.close();
    silent.close();
    for (const socket of sockets) {
      socket.destroy();
    }
  });
  const abort = new AbortController();
  const patient = client.getStatus({ deadlineMs: 120_000, signal: abort.signal }).catch((error) => error);
  const reasons = new Set<string>();
  const watch = () =>
    new Promise((resolve) => {
      const options = { watcher: "test", intervalMs: 100, silenceMs: 200 };
      client.watch(options, { status: () => undefined, end: ({ reason }) => resolve(reasons.add(reason)) });
    });
  await poll(() => watch().then(() => sockets.length > 1), { what: "another connection", timeoutMs: 20_000 });
  t.same([...reasons], ["timeout"], "silence is never taken for a reset, which would be a fact");
  abort.abort();
  t.match(await patient, { failure: "aborted" });
});
