/** A load balancer: it passes bytes, from an address of its own, and says first whom it speaks for (PROXY protocol). */
import * as net from "node:net";
import { readAddress } from "../../src/config/address.ts";

export type Balancer = { readonly port: number; close(): void };

/** `from`: its address; `said`: what it says first on each connection, piece by piece. */
export async function startBalancer(
  to: number,
  from: string,
  said: readonly (Buffer | string)[] = [],
): Promise<Balancer> {
  const server = net.createServer({ pauseOnConnect: true, noDelay: true }, (client) => {
    const onward = net.connect({ host: "127.0.0.1", port: to, localAddress: from, noDelay: true });
    client.on("error", () => onward.destroy());
    client.on("close", () => onward.destroy());
    onward.on("error", () => client.destroy());
    onward.on("close", () => client.destroy());
    onward.on("connect", async () => {
      for (const piece of said) {
        onward.write(piece);
        await new Promise((resolve) => setImmediate(resolve)); // each in a packet of its own
      }
      client.pipe(onward).pipe(client);
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  return { port: (server.address() as net.AddressInfo).port, close: () => server.close() };
}

export type HeaderParts = {
  readonly source?: string;
  readonly port?: number;
  /** 1: PROXY, 0: LOCAL. */
  readonly command?: number;
  /** Family and protocol; by default those of the source over TCP. */
  readonly family?: number;
  /** So many bytes behind the addresses. */
  readonly more?: number;
};

export function binaryHeader({ source, port = 0, command = 1, family, more = 0 }: HeaderParts): Buffer {
  const short = source === undefined ? undefined : readAddress(source);
  const mapped = short?.length === 4 && source?.includes(":");
  const address = mapped ? Buffer.from([...new Array(10).fill(0), 255, 255, ...short]) : short;
  const ports = Buffer.alloc(address === undefined ? 0 : 4);
  if (ports.length > 0) {
    ports.writeUInt16BE(port);
  }
  const body = Buffer.concat([address ?? Buffer.alloc(0), Buffer.alloc(address?.length ?? 0, 1), ports]);
  const header = Buffer.from("\r\n\r\n\0\r\nQUIT\n\0\0\0\0", "latin1");
  header[12] = 0x20 | command;
  header[13] = family ?? (address?.length === 4 ? 0x11 : 0x21);
  header.writeUInt16BE(body.length + more, 14);
  return Buffer.concat([header, body, Buffer.alloc(more, 4)]);
}
