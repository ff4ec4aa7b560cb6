// needs: postgres
/** The process may have few descriptors, and others want them all. No server is needed. */
import * as net from "node:net";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import t from "tap";
import { RawClient } from "./lib/raw-client.ts";

for (const transport of ["native", "net"]) {
  t.test(`${transport}: when no descriptor is left`, async (t) => {
    const processes = new GatewayProcesses();
    t.teardown(() => processes.end());
    processes.configure({
      listen: { host: "127.0.0.1", port: 0 },
      server: { host: "127.0.0.1", port: 1 },
      authentication: { method: "trust" },
      admin: { users: ["postgres"] },
      transport,
    });
    processes.descriptors = 256;
    const { port } = await processes.start();
    const login = () => RawClient.login(port, { user: "postgres", database: "quorate" });

    const strangers = Array.from({ length: 400 }, () => {
      const socket = net.connect(port, "127.0.0.1");
      socket.on("error", () => {});
      return socket;
    });
    await Promise.all(
      strangers.map((each) => each.connecting && new Promise((resolve) => each.once("connect", resolve))),
    );
    const client = await login();
    t.notOk(client.closed, "those who don't log in keep nobody out");
    for (const each of strangers) {
      each.destroy();
    }

    const clients = [client];
    while (clients.at(-1)?.closed === false && clients.length < 300) {
      clients.push(await login());
    }
    t.ok(clients.length > 100 && clients.length < 256, `the ${clients.length}th is sent away at once`);
    for (const each of clients) {
      each.close();
    }
    // Their ends are read in one of the next turns.
    let next = await login();
    while (next.closed) {
      next = await login();
    }
    t.notOk(next.closed, "there is room again");
    next.close();
  });
}
