/** A node that can't stream yet keeps a replication connection to its leader, so that the leader keeps WAL for it. */
import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { join } from "node:path";
import { createLogger, poll } from "@quorate/common";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { followerStatus } from "@quorate/lab/samples/statuses.ts";
import type { NodeStatus } from "@quorate/proto";
import t, { type Test } from "tap";
import type { Peer } from "../../src/conninfo.ts";
import { WalHold } from "../../src/slots/wal-hold.ts";

/** AuthenticationOk and ReadyForQuery. */
const welcome = Buffer.from("R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I", "latin1");

/** It admits everybody, and knows the startup message of each open connection. */
async function fakeLeader(t: Test): Promise<{ peer: Peer; open: Map<Socket, string> }> {
  const open = new Map<Socket, string>();
  const server = createServer((socket) => {
    socket.on("error", () => undefined).on("close", () => open.delete(socket));
    socket.once("data", (startup) => {
      open.set(socket, startup.toString("latin1"));
      socket.write(welcome);
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.teardown(() => server.close());
  return { peer: { host: "127.0.0.1", port: (server.address() as AddressInfo).port }, open };
}

t.test("the connection goes to the present leader, comes back, and ends when the node streams", async (t) => {
  const passwordFile = join(t.testdir({ password: "secret" }), "password");
  const config = { node: { id: "n2" }, replication: { user: "replicator", passwordFile } } as SidecarConfig;
  const streaming = followerStatus("n2", "n1");
  let status: NodeStatus = { ...streaming, consistent: false, receiver: null };
  const logger = createLogger({ name: "test", level: "silent" });
  const hold = new WalHold({ config, status: () => status, logger });
  const [first, second] = [await fakeLeader(t), await fakeLeader(t)];
  t.teardown(() => hold.end());
  const until = (what: string, probe: () => boolean) =>
    poll(async () => probe(), { what, timeoutMs: 30_000 });

  hold.follows(first.peer);
  await until("a connection", () => first.open.size === 1);
  t.match([...first.open.values()], ["\0replication\0true\0"]);

  const [lost] = first.open.keys();
  lost?.destroy();
  await until("another connection", () => [...first.open.keys()].some((socket) => socket !== lost));

  hold.follows(second.peer);
  await until("it to move to the next leader", () => first.open.size === 0 && second.open.size === 1);

  status = streaming;
  await until("its end", () => second.open.size === 0);
});
