/** Listening sockets that pass from one process to the next, so that no connection is ever refused. */
import { once } from "node:events";
import { closeSync } from "node:fs";
import { createServer } from "node:net";
import type { Config } from "../config/config.ts";
import type { Descriptors } from "./descriptors.ts";

export type OpenPort = {
  /** As in the configuration. */
  readonly host: string;
  readonly port: number;
  readonly readOnly: boolean;
  /** It is for HTTP, not for the workers. */
  readonly rest?: true;
  readonly fd: number;
};

/** Those that this configuration wants, too; the others are closed. */
export function wantedPorts(ports: readonly OpenPort[], { listen }: Config): OpenPort[] {
  return ports.filter(({ host, port, readOnly, fd, rest }) => {
    if (rest) {
      return false; // RestMount decides
    }
    const wanted = host === listen.host && port === (readOnly ? listen.readPort : listen.port);
    if (!wanted) {
      closeSync(fd);
    }
    return wanted;
  });
}

/**
 * What each worker listens on. Each socket has a queue of its own, so none may be left out; where there are fewer than
 * workers, some share one.
 */
export function sharePorts(
  ports: readonly OpenPort[],
  workers: number,
  descriptors: Descriptors | undefined,
): OpenPort[][] {
  const shares: OpenPort[][] = Array.from({ length: workers }, () => []);
  for (const readOnly of [false, true]) {
    const same = ports.filter((each) => each.readOnly === readOnly);
    for (const [at, each] of same.entries()) {
      shares[at % workers]?.push(each);
    }
    for (let worker = same.length; same.length > 0 && worker < workers; worker++) {
      const shared = same[worker % same.length] as OpenPort;
      const fd = descriptors?.duplicate(shared.fd);
      if (fd !== undefined) {
        shares[worker]?.push({ ...shared, fd });
      }
    }
  }
  return shares;
}

/**
 * Throws if another process listens on a port that none of `before` is for. Workers share their ports, and without this
 * they would share them with another gateway, too.
 */
export async function mustBeFree({ listen }: Config, before: readonly OpenPort[]): Promise<void> {
  const { host, port, readPort } = listen;
  for (const [wanted, readOnly] of [[port, false] as const, [readPort, true] as const]) {
    if (wanted === undefined || before.some((each) => each.readOnly === readOnly)) {
      continue;
    }
    const server = createServer((socket) => socket.destroy());
    server.listen({ host, port: wanted, exclusive: true });
    await once(server, "listening");
    server.close();
    await once(server, "close");
  }
}
