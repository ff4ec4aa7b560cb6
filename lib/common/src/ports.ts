/**
 * TCP ports for tests and benchmarks. All are below those that Linux gives to clients (net.ipv4.ip_local_port_range,
 * from 32768 by default). A port from that range may be in use by a connection a moment later.
 */
import { createServer, type Server } from "node:net";
import { commonErrors } from "./error-codes.ts";

/** Browsers and fetch() refuse to connect to some ports, of which 10080 is the highest. */
const firstRange = 10_120;
/** Ranges come from below, single ports from above: they can't take each other's. */
const firstSingle = 22_000;
const end = 32_768;
const rangeSize = 60;
const attempts = 2_000;

function listen(host: string, port: number): Promise<Server | undefined> {
  return new Promise((resolve, reject) => {
    const server = createServer();
    server.once("error", (error: NodeJS.ErrnoException) => {
      if (error.code === "EADDRINUSE") {
        resolve(undefined);
      } else {
        reject(error);
      }
    });
    server.listen({ host, port, exclusive: true }, () => resolve(server));
  });
}

async function close(server: Server): Promise<void> {
  await new Promise((done) => server.close(done));
}

function anyOf(first: number, last: number, step: number): number {
  return first + step * Math.floor(Math.random() * Math.floor((last - first) / step));
}

function noneFree(): Error {
  return commonErrors.error("timed_out", `no free TCP port after ${attempts} attempts`);
}

/** Single ports that this process has reserved and not returned yet. */
const reservedSingles: number[] = [];

/**
 * `count` different TCP ports on which no program listens now. The caller may bind them later: no other caller of this
 * function gets them while this process lives, not even in another process.
 */
export async function freePorts(count: number, host = "127.0.0.1"): Promise<number[]> {
  const ports: number[] = [];
  for (let attempt = 0; ports.length < count; attempt++) {
    if (attempt === attempts) {
      throw noneFree();
    }
    const port = reservedSingles.pop();
    if (port === undefined) {
      const first = await reserveRange(firstSingle, end);
      reservedSingles.push(...Array.from({ length: rangeSize - 1 }, (_, i) => first + i));
      continue;
    }
    const server = await listen(host, port);
    if (server === undefined) {
      continue;
    }
    await close(server);
    ports.push(port);
  }
  return ports;
}

export async function freePort(host = "127.0.0.1"): Promise<number> {
  const [port] = await freePorts(1, host);
  if (port === undefined) {
    throw noneFree();
  }
  return port;
}

async function areFree(host: string, first: number, count: number): Promise<boolean> {
  for (let port = first; port < first + count; port++) {
    const server = await listen(host, port);
    if (server === undefined) {
      return false;
    }
    await close(server);
  }
  return true;
}

/** The first of 59 free ports in a row. The sixtieth is held while this process lives, so that nobody else gets them. */
async function reserveRange(from: number, to: number, ranges = 1): Promise<number> {
  const host = "127.0.0.1";
  for (let attempt = 0; attempt < attempts; attempt++) {
    const first = anyOf(from, to - (ranges - 1) * rangeSize, rangeSize);
    const held: Server[] = [];
    let free = true;
    for (let at = first; free && at < first + ranges * rangeSize; at += rangeSize) {
      const reserved = await listen(host, at + rangeSize - 1);
      held.push(...(reserved === undefined ? [] : [reserved]));
      free = reserved !== undefined && (await areFree(host, at, rangeSize - 1));
    }
    if (free) {
      for (const reserved of held) {
        reserved.unref();
      }
      return first;
    }
    await Promise.all(held.map(close));
  }
  throw noneFree();
}

/**
 * The first of 59 ports in a row on 127.0.0.1 (for a cluster) on which no program listens. No other caller of this
 * function gets them while this process lives, not even in another process. More `ranges` follow it, 60 apart.
 */
export function freePortRange(ranges = 1): Promise<number> {
  return reserveRange(firstRange, firstSingle, ranges);
}
