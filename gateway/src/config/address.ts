/** Addresses as bytes, and the networks that they belong to. Pure. */
import { isIPv4, isIPv6, SocketAddress } from "node:net";

/** Four bytes, or sixteen. */
export type Address = Uint8Array;
export type Network = { readonly address: Address; readonly bits: number };

/** IPv4 addresses that are written as IPv6 (`::ffff:10.0.0.1`) are IPv4 addresses. */
const mapped: Uint8Array = Uint8Array.of(0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 255, 255);

const unmapped = (address: Address): Address =>
  address.length === 16 && mapped.every((byte, at) => byte === address[at]) ? address.slice(12) : address;

export function readAddress(text: string): Address | undefined {
  const zone = text.indexOf("%");
  const plain = zone < 0 ? text : text.slice(0, zone);
  if (isIPv4(plain)) {
    return Uint8Array.from(plain.split("."), Number);
  }
  if (!isIPv6(plain)) {
    return undefined;
  }
  const [left = [], right = []] = plain.split("::").map(bytesOf);
  const between = new Array<number>(16 - left.length - right.length).fill(0);
  return unmapped(Uint8Array.from([...left, ...between, ...right]));
}

/** Groups of four hexadecimal digits; the last one may be an IPv4 address. */
function bytesOf(groups: string): number[] {
  if (groups === "") {
    return [];
  }
  return groups.split(":").flatMap((group) => {
    const value = Number.parseInt(group, 16);
    return group.includes(".") ? group.split(".").map(Number) : [value >> 8, value & 255];
  });
}

/** As links name their peers: `10.0.0.1:5432`, `[fd00::1]:5432`. */
export function peerText(bytes: Address, port: number): string {
  const address = unmapped(bytes);
  if (address.length === 4) {
    return `${address.join(".")}:${port}`;
  }
  const groups = Array.from({ length: 8 }, (_, at) =>
    (((address[2 * at] as number) << 8) | (address[2 * at + 1] as number)).toString(16),
  );
  return `[${new SocketAddress({ address: groups.join(":"), family: "ipv6" }).address}]:${port}`;
}

/** The address in such a name. */
export function hostOf(peer: string): string {
  const colon = peer.lastIndexOf(":");
  const host = colon < 0 ? peer : peer.slice(0, colon);
  const plain = host.startsWith("[") ? host.slice(1, -1) : host;
  return plain.startsWith("::ffff:") && plain.includes(".") ? plain.slice(7) : plain;
}

/**
 * Whom a proxy speaks for. A client on the proxy's own machine comes from the proxy's address: its own one (127.0.0.1)
 * would mean the gateway's machine.
 */
export const peerBehind = (proxy: string, named: string): string =>
  isLocal(hostOf(named)) && !isLocal(hostOf(proxy)) ? proxy : named;

function isLocal(host: string): boolean {
  const address = readAddress(host);
  return address !== undefined && localNetworks.some((network) => isIn(address, network));
}

/** `text` has been checked (lib/config/src/gateway-config.ts). */
export function readNetwork(text: string): Network {
  const [host = "", bits] = text.split("/");
  const address = readAddress(host) as Address;
  const skipped = host.includes(":") && address.length === 4 ? 96 : 0; // it was a mapped one
  return { address, bits: bits === undefined ? address.length * 8 : Math.max(Number(bits) - skipped, 0) };
}

/** With a mask in the place of bits, if its ones are at the beginning. */
export function networkOf(address: string, mask: string): Network | undefined {
  const [start, ones] = [readAddress(address), readAddress(mask)];
  const binary = [...(ones ?? [])].map((byte) => byte.toString(2).padStart(8, "0")).join("");
  return start?.length === ones?.length && start !== undefined && /^1*0*$/.test(binary)
    ? { address: start, bits: binary.lastIndexOf("1") + 1 }
    : undefined;
}

export function isIn(address: Address, { address: start, bits }: Network): boolean {
  if (address.length !== start.length) {
    return false;
  }
  for (let left = bits, at = 0; left > 0; left -= 8, at++) {
    const mask = left >= 8 ? 255 : 255 & (255 << (8 - left));
    if ((((address[at] as number) ^ (start[at] as number)) & mask) !== 0) {
      return false;
    }
  }
  return true;
}

const localNetworks: readonly Network[] = ["127.0.0.0/8", "::1"].map(readNetwork);
