/**
 * A relay between an application and its database that counts statements and records errors. It also sees the errors
 * that the application retries or ignores, such as those of background work.
 */
import { once } from "node:events";
import { appendFileSync } from "node:fs";
import net from "node:net";
import tls from "node:tls";
import { relay } from "@quorate/lab/servers/relay.ts";
import { int32Bytes, saslMechanisms } from "@quorate/wire/build.ts";
import { be, fe, sslRequestCode } from "@quorate/wire/codec.ts";
import { readErrorFields } from "@quorate/wire/errors.ts";

/** `sql` is the last text that the connection has sent. */
export type Failure = { readonly code: string; readonly message: string; readonly sql: string };
export type Tally = { statements: number; readonly failures: Failure[] };

/** A port on the loopback address. With `authority`, the relay connects by TLS. */
export type Target = { readonly port: number; readonly authority?: string };

const saslRequest = 10;

async function connectTo({ port, authority }: Target): Promise<net.Socket> {
  const socket = net.connect({ host: "127.0.0.1", port, noDelay: true });
  if (authority === undefined) {
    return socket;
  }
  socket.write(Buffer.concat([int32Bytes(8), int32Bytes(sslRequestCode)]));
  await once(socket, "data");
  return tls.connect({ socket, host: "127.0.0.1", ca: authority });
}

export class Witness {
  /** Where new connections go. */
  target: Target;
  readonly #log: string;
  #tally: Tally = { statements: 0, failures: [] };
  readonly #server = net.createServer({ noDelay: true }, (client) => {
    client.on("error", () => client.destroy());
    this.#serve(client).catch(() => client.destroy());
  });

  /** `log` is a file that gets each error at once. */
  constructor(target: Target, log: string) {
    this.#log = log;
    this.target = target;
  }

  /** Returns the port for the application. */
  async listen(): Promise<number> {
    await once(this.#server.listen(0, "127.0.0.1").unref(), "listening");
    return (this.#server.address() as net.AddressInfo).port;
  }

  /** Returns what has happened since the last call. */
  take(): Tally {
    const tally = this.#tally;
    this.#tally = { statements: 0, failures: [] };
    return tally;
  }

  async #serve(client: net.Socket): Promise<void> {
    const server = await connectTo(this.target);
    let sql = "";
    relay(client, server, 0, (message) => {
      if (message[0] === fe.query || message[0] === fe.parse) {
        sql = message.toString("utf8", 5).split("\0")[message[0] === fe.query ? 0 : 1] ?? "";
      }
      this.#tally.statements += Number(message[0] === fe.query || message[0] === fe.execute);
      return message;
    });
    relay(server, client, 1, (message) => {
      if (message[0] === be.error) {
        const fields = readErrorFields(message, 0, message.length);
        const failure = {
          code: fields.get("C") ?? "",
          message: fields.get("M") ?? "",
          sql: sql.replace(/\s+/g, " ").slice(0, 2_000),
        };
        this.#tally.failures.push(failure);
        appendFileSync(
          this.#log,
          `${JSON.stringify({ at: new Date(), ...failure, detail: fields.get("D") })}\n`,
        );
      }
      // The application's side has no TLS, so it can't use channel binding.
      const offersLogins = message[0] === be.authentication && message.readInt32BE(5) === saslRequest;
      return offersLogins ? saslMechanisms(["SCRAM-SHA-256"]) : message;
    });
  }
}
