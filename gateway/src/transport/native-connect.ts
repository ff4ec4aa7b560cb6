/** Makes a connection of the native transport to a server, and verifies the server's certificate as Node would. */
import { X509Certificate } from "node:crypto";
import * as net from "node:net";
import { checkServerIdentity } from "node:tls";
import { getSystemErrorName } from "node:util";
import { Descriptors } from "./descriptors.ts";
import type { NativeLink } from "./native-link.ts";
import { descriptorOf } from "./peer-watch.ts";
import { awaitingTlsAnswer, routeOf, serverNameOf, sslRequest } from "./server-tls.ts";
import type { ConnectOptions, LinkOwner, PeerCertificate } from "./transport.ts";

/** What the transport does for a connection that is being made. A negative number is an errno. */
export interface Dialer {
  /** `address` is numeric, or the path of a socket. The link is told when it is connected. */
  dial(link: NativeLink, address: string, port: number): number;
  /** Returns the link a descriptor that is connected already. */
  attach(link: NativeLink, fd: number): number;
  beginTls(link: NativeLink, serverName: string | undefined): boolean;
  turn(action: () => void): void;
}

/** Why the certificate isn't good enough for these options, or undefined if it is. */
function problemOf(certificate: PeerCertificate | undefined, options: ConnectOptions): string | undefined {
  const checks = options.tls?.checks ?? "name";
  if (checks === "nothing") {
    return undefined;
  }
  if (certificate === undefined) {
    return "the server has shown no certificate";
  }
  if (certificate.problem !== undefined || checks === "authority") {
    return certificate.problem;
  }
  const fields = new X509Certificate(certificate.der).toLegacyObject();
  return checkServerIdentity(serverNameOf(options) ?? options.host, fields)?.message;
}

/** The owner hears nothing before `connected`, and so sends nothing before the certificate has been verified. */
export function connectNative(
  dialer: Dialer,
  link: NativeLink,
  options: ConnectOptions,
  owner: LinkOwner & { connected(): void },
): void {
  const { host, port, timeoutMs } = options;
  const timer = setTimeout(
    () => link.fail(`no connection to ${host}:${port} after ${timeoutMs} ms`),
    timeoutMs,
  );
  const established = (): void => {
    clearTimeout(timer);
    link.giveTo(owner);
    owner.connected();
  };
  const verify = (): void => {
    const problem = problemOf(link.peerCertificate(), options);
    if (problem === undefined) {
      established();
    } else {
      link.fail(problem);
    }
  };
  const beginTls = (): void => {
    link.awaitsHandshake(verify);
    if (!dialer.beginTls(link, serverNameOf(options))) {
      link.fail("TLS could not be started");
    }
  };
  if (routeOf(options) === "tls") {
    link.giveTo(awaitingTlsAnswer(link, owner, beginTls));
    link.connects(() => link.send(sslRequest, 0, sslRequest.length), timer);
  } else {
    link.giveTo(owner);
    link.connects(established, timer);
  }

  if (net.isIP(host) === 0 && routeOf(options) !== "socket") {
    connectByName(dialer, link, options);
    return;
  }
  const error = dialer.dial(link, routeOf(options) === "socket" ? `${host}/.s.PGSQL.${port}` : host, port);
  if (error < 0) {
    setImmediate(() => dialer.turn(() => link.fail(`${getSystemErrorName(error)} ${host}:${port}`)));
  }
}

/** A name may have several addresses, of which only some answer. Node tries them all; the addon takes over the winner. */
function connectByName(dialer: Dialer, link: NativeLink, { host, port, timeoutMs }: ConnectOptions): void {
  const socket = net.connect({ host, port, noDelay: true, signal: AbortSignal.timeout(timeoutMs) });
  socket.on("error", (error: NodeJS.ErrnoException) =>
    dialer.turn(() => link.fail(error.message || `${error.code} ${host}:${port}`)),
  );
  socket.once("connect", () => {
    const fd = link.over ? undefined : Descriptors.get()?.duplicate(descriptorOf(socket));
    socket.destroy(); // This closes only Node's own descriptor.
    dialer.turn(() => {
      if (fd === undefined || dialer.attach(link, fd) < 0) {
        link.fail(`EMFILE ${host}:${port}`);
      } else {
        link.connected();
      }
    });
  });
}
