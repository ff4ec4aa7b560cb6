/**
 * A relay that writes each request and its answer into the file to which a suite's runner writes its results. A request
 * therefore stands before the line of the test that has sent it. Clients must not ask for TLS.
 */
import { once } from "node:events";
import { appendFileSync } from "node:fs";
import net from "node:net";
import { relay } from "@quorate/lab/servers/relay.ts";
import { be, fe } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { readError } from "@quorate/wire/errors.ts";
import type { Request } from "./requests.ts";

const textsOf = (message: Buffer): string[] => message.toString("utf8", 5).split("\0");

function record(client: net.Socket, server: net.Socket, file: string): void {
  const prepared = new Map<string, string>();
  /** What has been sent and not answered. The login is the first. */
  const waiting = [""];
  let sql = "";
  let answer: { rows: string[]; tags: string[]; error?: string } = { rows: [], tags: [] };
  const write = (): void => {
    const request: Request = { sql: waiting[0] ?? sql, ...answer };
    void (request.sql !== "" && appendFileSync(file, `${JSON.stringify(request)}\n`));
  };
  relay(client, server, 0, (message) => {
    if (message[0] === fe.parse) {
      const [name = "", text = ""] = textsOf(message);
      prepared.set(name, text);
      sql = text;
    } else if (message[0] === fe.bind) {
      sql = prepared.get(textsOf(message)[1] ?? "") ?? "";
    } else if (message[0] === fe.query || message[0] === fe.sync) {
      waiting.push(message[0] === fe.sync ? sql : (textsOf(message)[0] ?? ""));
    }
    return message;
  });
  relay(server, client, 1, (message) => {
    if (message[0] === be.dataRow) {
      answer.rows.push(JSON.stringify(readRow(message, 0)).replaceAll('"', "'"));
    } else if (message[0] === be.commandComplete) {
      answer.tags.push(textsOf(message)[0] ?? "");
    } else if (message[0] === be.error) {
      const error = readError(message, 0, message.length);
      // A client may end its test before ReadyForQuery comes.
      answer.error = `${error.code}: ${error.message}`;
      write();
    } else if (message[0] === be.readyForQuery) {
      void (answer.error === undefined && write());
      waiting.shift();
      answer = { rows: [], tags: [] };
    }
    return message;
  });
}

export async function withRecorder<T>(
  port: number,
  file: string,
  work: (port: number) => Promise<T>,
): Promise<T> {
  const listener = net.createServer({ noDelay: true }, (client) =>
    record(client, net.connect({ host: "127.0.0.1", port, noDelay: true }), file),
  );
  await once(listener.listen(0, "127.0.0.1"), "listening");
  try {
    return await work((listener.address() as net.AddressInfo).port);
  } finally {
    listener.close();
  }
}
