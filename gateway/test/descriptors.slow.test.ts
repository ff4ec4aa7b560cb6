// needs: postgres
/** The process may have few descriptors, and others want them all. No server is needed. */
import * as net from "node:net";
import { poll } from "@quorate/common";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startup } from "@quorate/wire/build.ts";
import t from "tap";
import { RawClient, readable } from "./lib/raw-client.ts";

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
    const { port, lines } = await processes.start();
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
    const late = await Promise.all(Array.from({ length: 10 }, () => RawClient.open(port)));
    for (const each of late) {
      each.send(startup([["user", "postgres"]]));
      t.match(readable(await each.until(1)).join(), /C53300.*limit of 256 open files/, "and is told why");
    }
    const warnings = () => lines.filter((line) => line.includes("too few file descriptors"));
    await poll(() => warnings().length > 0, { what: "a warning", timeoutMs: 20_000 });
    t.equal(warnings().length, 1);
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
