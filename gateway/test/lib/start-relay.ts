/** Starts relay.ts in front of a server that sends back what it gets, and ends after the line "bye". */
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import * as net from "node:net";
import { Worker } from "node:worker_threads";
import type { Test } from "tap";
import type { RelayOptions, RelayReport } from "./relay.ts";

export type Relay = { readonly port: number; ask(): Promise<RelayReport> };

/** A key and its certificate. */
export function selfSigned(): string {
  const request =
    "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost -keyout -";
  return execFileSync("openssl", request.split(" "), { encoding: "utf8", stdio: "pipe" });
}

export async function startRelay(t: Test, uring: boolean, pem: string | undefined): Promise<Relay> {
  const echo = net.createServer({ noDelay: true }, (socket) => {
    socket.on("error", () => {}).pipe(socket);
    let last = "";
    socket.on("data", (part: Buffer) => {
      last = (last + part.subarray(-4).toString("latin1")).slice(-4);
      if (last === "bye\n") {
        socket.end();
      }
    });
  });
  await once(echo.listen(0, "127.0.0.1"), "listening");
  const workerData: RelayOptions = { uring, serverPort: (echo.address() as net.AddressInfo).port, pem };
  const relay = new Worker(new URL("./relay.ts", import.meta.url), { workerData });
  t.teardown(async () => {
    await relay.terminate();
    await once(echo.close(), "close");
  });
  const [port] = await once(relay, "message");
  return {
    port,
    async ask() {
      relay.postMessage("report");
      return (await once(relay, "message"))[0];
    },
  };
}
