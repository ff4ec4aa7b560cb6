/** Logs a bare client in, with TLS and a password where the server wants them. */
import { once } from "node:events";
import * as net from "node:net";
import * as tls from "node:tls";
import { int32Bytes, saslInitialResponse, saslResponse, startup } from "@quorate/wire/build.ts";
import { ScramClient } from "@quorate/wire/scram.ts";
import { RawClient, type Received, readable } from "../raw-client.ts";
import { Dialogue } from "./dialogue.ts";

/** A port on the loopback address. */
export type Entrance = { readonly port: number; readonly tls?: tls.SecureContext };

export const database = "app";
export const password = "a password for tests";

const sslRequest = Buffer.concat([int32Bytes(8), int32Bytes(80877103)]);
const authentication = { sasl: 10, saslContinue: 11 };

async function connect({ port, tls: secureContext }: Entrance): Promise<RawClient> {
  if (secureContext === undefined) {
    return RawClient.open(port);
  }
  const socket = net.connect(port, "127.0.0.1");
  socket.write(sslRequest);
  await once(socket, "data");
  const secure = tls.connect({ socket, secureContext, host: "127.0.0.1" });
  await once(secure, "secureConnect");
  return new RawClient(secure);
}

export async function login(entrance: Entrance, parameters: Record<string, string>): Promise<Dialogue> {
  const client = await connect(entrance);
  const scram = new ScramClient({ password });
  const greeting: Received[] = [];
  client.send(startup(Object.entries({ database, ...parameters })));
  while (greeting.at(-1)?.type !== "Z") {
    const received = await client.next(90_000);
    const { type, body } = received;
    greeting.push(received);
    if (type === "E") {
      client.close();
      throw new Error(`the login failed: ${readable([received])}`);
    }
    if (type === "R" && body.readInt32BE() === authentication.sasl) {
      client.send(saslInitialResponse("SCRAM-SHA-256", scram.first()));
    } else if (type === "R" && body.readInt32BE() === authentication.saslContinue) {
      client.send(saslResponse(scram.final(body.toString("latin1", 4)) ?? ""));
    }
  }
  return new Dialogue(client, greeting);
}
