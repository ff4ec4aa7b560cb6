/**
 * A proxy for the web page's server. That server is a process of its own, so that it can't hold up or crash a
 * coordinator. The proxy starts it at the first request, and passes the bytes on (docs/internals/decisions.md#0025-the-page-has-its-own-process).
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import type { IncomingMessage, RequestListener, ServerResponse } from "node:http";
import { connect, type Socket } from "node:net";
import path from "node:path";
import { pipeline } from "node:stream";
import { buffer } from "node:stream/consumers";
import { TLSSocket } from "node:tls";
import { fileURLToPath } from "node:url";
import { isFromThisMachine, type Logger, messageOf } from "@quorate/common";

const http = process.getBuiltinModule("node:http");

export type DoorOptions = { readonly dir: string; readonly id: string; readonly log: Logger };

const maxRequests = 96;
const maxBodyBytes = 8_192;
const startTimeoutMs = 60_000;
/** A server that fails is not started more often. */
const startPauseMs = 2_000;
const silenceMs = 120_000;
/** Only what the server reads. Others, such as Trailer, make Node's client throw. */
const passed = new Set(["authorization", "content-length", "sec-fetch-site"]);

function refuse(response: ServerResponse, status: number, code: string, message: string): void {
  if (response.headersSent) {
    response.destroy();
  } else {
    response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify({ code, message }));
  }
}

/** Without TLS nothing proves the name, and a stranger's name may point to this machine (DNS rebinding). */
const isPrivate = ({ socket, headers }: IncomingMessage): boolean =>
  socket instanceof TLSSocket ||
  (isFromThisMachine(socket) && /^(localhost|127(\.\d{1,3}){3}|\[::1\])(:\d+)?$/.test(headers.host ?? ""));

/** The server outlives this process while it carries out an action. The next proxy finds it at the same socket. */
function startServer({ dir, id }: DoorOptions, socketFile: string): Promise<void> {
  return new Promise((resolve, reject) => {
    const main = fileURLToPath(import.meta.resolve("@quorate/web-server/main.ts"));
    const child = spawn(
      process.execPath,
      ["--max-old-space-size=256", "--disable-warning=ExperimentalWarning", main, dir, id, socketFile],
      {
        detached: true,
        cwd: "/",
        stdio: ["ignore", "inherit", "inherit", "ipc"],
      },
    );
    const late = setTimeout(() => child.kill("SIGKILL"), startTimeoutMs).unref();
    child
      .on("error", reject)
      .once("exit", (code, signal) => reject(new Error(`it ended with ${signal ?? code}`)));
    child.once("message", () => {
      clearTimeout(late);
      resolve();
    });
    child.unref();
    child.channel?.unref();
  });
}

function pass(
  request: IncomingMessage,
  body: Buffer,
  response: ServerResponse,
  socket: Socket,
): Promise<void> {
  return new Promise((resolve, reject) => {
    const { method, url } = request;
    const headers = Object.fromEntries(Object.entries(request.headers).filter(([name]) => passed.has(name)));
    const inner = http.request({ method, path: url, headers, createConnection: () => socket }, (answer) => {
      const { "transfer-encoding": _, ...kept } = answer.headers;
      // Each connection gets one answer, so that a stranger can't pile up unread answers and so keep a place.
      response.writeHead(answer.statusCode ?? 502, { ...kept, connection: "close" });
      pipeline(answer, response, () => resolve());
    });
    socket.setTimeout(silenceMs, () => response.destroy());
    response.once("close", resolve);
    inner.on("error", reject).end(body);
  });
}

export function webDoor(options: DoorOptions): RequestListener {
  const socketFile = path.join(options.dir, "web.sock");
  let starting: Promise<void> | undefined;
  let requests = 0;
  const reach = async (): Promise<Socket> => {
    const socket = connect(socketFile).on("error", () => undefined);
    await once(socket, "connect");
    return socket;
  };
  const start = (error: NodeJS.ErrnoException): Promise<Socket> => {
    if (error.code !== "ENOENT" && error.code !== "ECONNREFUSED") {
      throw error;
    }
    starting ??= startServer(options, socketFile)
      .catch((cause: unknown) => options.log.warn(`the web page's server didn't start: ${messageOf(cause)}`))
      .finally(() =>
        setTimeout(() => {
          starting = undefined;
        }, startPauseMs).unref(),
      );
    return starting.then(reach);
  };
  return async (request, response) => {
    if (!isPrivate(request)) {
      return refuse(
        response,
        403,
        "web_forbidden",
        "without TLS the page is only at localhost: use https, or a tunnel",
      );
    }
    if (Number(request.headers["content-length"]) > maxBodyBytes) {
      return refuse(response, 400, "bad_option", `send a body of at most ${maxBodyBytes} bytes`);
    }
    // Only a whole request gets a place, and none that waits behind another: its connection ends with that one.
    const body = response.socket && (await buffer(request).catch(() => null));
    if (body === null) {
      return refuse(response, 400, "bad_option", "send one whole request at a time");
    }
    if (requests >= maxRequests) {
      return refuse(response, 429, "web_busy", "too many requests at once: try again, or use another node");
    }
    requests += 1;
    let socket: Socket | undefined;
    try {
      socket = await reach().catch(start);
      if (!request.socket.destroyed) {
        await pass(request, body, response, socket);
      }
    } catch {
      refuse(
        response,
        503,
        "web_unavailable",
        `the page's server doesn't run: use another node, and see "quorate logs"`,
      );
    } finally {
      socket?.destroy();
      requests -= 1;
    }
  };
}
