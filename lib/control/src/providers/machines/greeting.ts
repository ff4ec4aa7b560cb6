/** The requests of a machine that wants to join, and the answers of a first machine that has no node yet. */
import { once } from "node:events";
import type { IncomingMessage } from "node:http";
import { createServer, type RequestOptions, request } from "node:https";
import { certify, newKey } from "@quorate/common";
import { refusalSchema, type Welcome } from "@quorate/config/joining.ts";
import { portsFrom } from "../../deployment/places.ts";
import { cliErrors } from "../../error-codes.ts";
import { printable } from "../../status/log-lines.ts";
import { listenOf, type Machine } from "./node-files.ts";

const answerMs = 20_000;
const maxBytes = 4 << 20;

async function readJson(message: IncomingMessage): Promise<unknown> {
  let text = "";
  for await (const chunk of message.setEncoding("utf8")) {
    text += chunk;
    if (text.length > maxBytes) {
      throw new Error("its answer is too long");
    }
  }
  return JSON.parse(text);
}

export async function post(options: RequestOptions, body: object) {
  const sent = request({ ...options, method: "POST", agent: false, signal: AbortSignal.timeout(answerMs) });
  const [response] = (await once(sent.end(JSON.stringify(body)), "response")) as [IncomingMessage];
  sent.on("error", () => undefined); // the response fails, too
  const ownAddress = response.socket.localAddress ?? "";
  const json = await readJson(response);
  const refusal = response.statusCode === 200 ? undefined : refusalSchema.parse(json);
  if (response.statusCode === 403) {
    throw cliErrors.error("refused", `${options.host} refuses: ${printable(refusal?.problem ?? "")}`);
  }
  return { json, refusal, ownAddress };
}

/** Listens where the node will. `answer` gets undefined for a request that is no JSON. Returns what ends that. */
export async function answerJoins(
  machine: Machine,
  { shared: { secrets } }: Welcome,
  answer: (body: unknown) => readonly [status: number, json: object],
): Promise<() => void> {
  const key = newKey();
  const authority = { cert: secrets.authority ?? "", key: secrets.authorityKey ?? "" };
  const cert = await certify(
    { name: "waiting", unit: "node", hosts: [machine.address], days: 1 },
    key,
    authority,
  );
  const server = createServer({ key, cert }, async (asked, response) => {
    const [status, json] = answer(await readJson(asked).catch(() => undefined));
    response.writeHead(status).end(JSON.stringify(json));
  });
  await once(server.listen(portsFrom(machine.port).http, listenOf(machine)), "listening");
  return () => server.close().closeAllConnections();
}
