/**
 * The PROXY protocol, versions 1 (text) and 2 (binary): what a load balancer says before the client's first byte, so
 * that the client's address isn't lost. Pure.
 */
import { type Address, peerText, readAddress } from "../config/address.ts";

export type ProxyHeader =
  | { readonly kind: "incomplete" }
  | { readonly kind: "invalid"; readonly reason: string }
  /** `peer`: the client; undefined if the proxy speaks for itself, as in its health checks. */
  | { readonly kind: "header"; readonly bytes: number; readonly peer: string | undefined };

const signature = Buffer.from("\r\n\r\n\0\r\nQUIT\n", "latin1");
const textStart = Buffer.from("PROXY ", "latin1");
/** With its line end. */
const longestText = 107;
/** With what proxies add to the addresses (TLVs). */
const longest = 4_096;

const invalid = (reason: string): ProxyHeader => ({ kind: "invalid", reason });

const startsAs = (bytes: Buffer, start: Buffer): boolean => {
  const length = Math.min(bytes.length, start.length);
  return bytes.compare(start, 0, length, 0, length) === 0;
};

/** Whether somebody begins with a header. Four bytes tell: PostgreSQL's packets are never as long as these would be. */
export const looksLikeHeader = (bytes: Buffer): boolean =>
  bytes.length >= 4 && (startsAs(bytes, signature) || startsAs(bytes, textStart));

/** The header at the beginning of these bytes. */
export function readProxyHeader(bytes: Buffer): ProxyHeader {
  if (startsAs(bytes, signature)) {
    return bytes.length < 16 ? { kind: "incomplete" } : readBinary(bytes);
  }
  return startsAs(bytes, textStart) ? readText(bytes) : invalid("there is none");
}

function readBinary(bytes: Buffer): ProxyHeader {
  const [version, command] = [(bytes[12] as number) >> 4, (bytes[12] as number) & 15];
  const [family, protocol] = [(bytes[13] as number) >> 4, (bytes[13] as number) & 15];
  const length = 16 + bytes.readUInt16BE(14);
  if (version !== 2 || command > 1) {
    return invalid(`version ${version} or command ${command} is unknown`);
  }
  if (length > longest) {
    return invalid(`it has ${length} bytes, and ${longest} are allowed`);
  }
  if (bytes.length < length) {
    return { kind: "incomplete" };
  }
  // Command 0 (LOCAL), or a client without an address, such as one that came by a Unix socket.
  if (command === 0 || family === 0 || family === 3) {
    return { kind: "header", bytes: length, peer: undefined };
  }
  const size = family === 1 ? 4 : 16;
  if (family > 2 || protocol !== 1 || length < 16 + 2 * size + 4) {
    return invalid("it names no TCP connection");
  }
  const source = Uint8Array.from(bytes.subarray(16, 16 + size));
  const peer = peerText(source, bytes.readUInt16BE(16 + 2 * size));
  return { kind: "header", bytes: length, peer };
}

/** `PROXY TCP4 10.0.0.1 10.0.0.2 40000 5432`, and a line end. */
function readText(bytes: Buffer): ProxyHeader {
  const end = bytes.subarray(0, longestText).indexOf("\r\n");
  if (end < 0) {
    return bytes.length < longestText ? { kind: "incomplete" } : invalid("its line has no end");
  }
  const [, protocol, source = "", target = "", port = "", ...rest] = bytes.latin1Slice(0, end).split(" ");
  if (protocol === "UNKNOWN") {
    return { kind: "header", bytes: end + 2, peer: undefined };
  }
  const address = addressIn(protocol, source);
  const valid = address !== undefined && addressIn(protocol, target) !== undefined;
  if (!valid || rest.length !== 1 || !isPort(port) || !isPort(rest[0] as string)) {
    return invalid("it names no TCP connection");
  }
  return { kind: "header", bytes: end + 2, peer: peerText(address, Number(port)) };
}

const isPort = (text: string): boolean => /^\d{1,5}$/.test(text) && Number(text) < 65_536;

function addressIn(protocol: string | undefined, text: string): Address | undefined {
  const fits = protocol === (text.includes(":") ? "TCP6" : "TCP4");
  return fits && !text.includes("%") ? readAddress(text) : undefined;
}
