/** Hosts and ports as one text. An IPv6 address has brackets there, and nowhere else. */
import { isIPv6, SocketAddress } from "node:net";

export const urlHost = (host: string): string => (isIPv6(host) ? `[${host}]` : host);

/** For URLs, gRPC and people. */
export const hostPort = (host: string, port: number | string): string => `${urlHost(host)}:${port}`;

const bare = (host: string): string =>
  host.startsWith("[") && host.endsWith("]") ? host.slice(1, -1) : host;

/** The reverse of `hostPort`. Without a port, the host is empty. */
export function splitHostPort(address: string): { readonly host: string; readonly port: number } {
  const colon = address.lastIndexOf(":");
  return { host: bare(address.slice(0, Math.max(0, colon))), port: Number(address.slice(colon + 1)) };
}

/** An IPv6 address can be written in many ways, and hosts are compared as text. Other texts stay as they are. */
export function usualHost(text: string): string {
  const address = bare(text);
  return isIPv6(address) && !address.includes("%")
    ? new SocketAddress({ address, family: "ipv6" }).address
    : text;
}
