/**
 * Small HTTP servers for monitoring. They require a client certificate of the cluster's own authority, or the
 * cluster's token as `Authorization: Bearer …`. Each route says whether it is open to everybody.
 */
import type { IncomingMessage, RequestListener, ServerResponse } from "node:http";
import * as https from "node:https";
import type { AddressInfo, Socket } from "node:net";
import { TLSSocket } from "node:tls";
import { messageOf } from "./errors.ts";
import { hasToken } from "./secret-file.ts";
import { readTlsFiles, type TlsFiles, type TlsTexts, watchTlsFiles } from "./tls-files.ts";
import { TrustedConnections } from "./trusted-connections.ts";

// An import would also load Node's whole HTTP client, at the start of every program.
const { createServer, get: plainGet } = process.getBuiltinModule("node:http");

export type HttpAnswer = {
  readonly code?: number;
  readonly type: string;
  readonly body: string;
};

export type HttpRoute = {
  /** Open to everybody; `known` is false for callers that aren't authenticated. */
  readonly open?: boolean;
  /** Only for callers with an operator's certificate. */
  readonly forOperators?: boolean;
  /** It takes POST with a short body, instead of GET. */
  readonly posted?: boolean;
  readonly answer: (known: boolean, body: string, accept?: string) => HttpAnswer | Promise<HttpAnswer>;
};

export type GuardedHttpOptions = {
  readonly host: string;
  /** 0: any free port. */
  readonly port: number;
  readonly routes: Readonly<Record<string, HttpRoute>>;
  /** With it HTTPS is spoken, and a certificate of this authority suffices. */
  readonly tls?: TlsFiles | undefined;
  /** Read at each request. With neither this nor TLS, everybody gets an answer. */
  readonly token?: (() => string | readonly string[]) | undefined;
  /** Gets the requests for the web page and its API, which have their own logins. */
  readonly page?: RequestListener | undefined;
  readonly onError?: (error: unknown) => void;
};

export interface GuardedHttp {
  readonly port: number;
  close(): void;
}

const requestTimeoutMs = 5_000;
/** How much strangers can have of us: so many connections, for so long, with headers of this length. */
const maxConnections = 200;
const maxBodyBytes = 8_192;
const maxOperatorBytes = 1 << 20;
const limits = {
  requestTimeout: requestTimeoutMs,
  headersTimeout: requestTimeoutMs,
  connectionsCheckingInterval: 1_000,
  maxHeaderSize: 8_192,
} as const;

export const jsonAnswer = (body: string, code = 200): HttpAnswer => ({
  code,
  type: "application/json",
  body,
});

type Parser = { onIncoming: (request: IncomingMessage, keepAlive: boolean) => number };

/**
 * One read can hold thousands of pipelined requests or tiny chunks, and Node works through them before anything else,
 * even if the socket is destroyed. Only this hook of its parser stops that. It isn't public, so tests watch it.
 */
export function stopFloods(
  socket: Socket & { parser?: Parser | null },
  { mostUnanswered = 4, takesChunks = false } = {},
): void {
  const { parser } = socket;
  if (!parser) {
    return;
  }
  const { onIncoming } = parser;
  const unanswered = new Set<IncomingMessage>();
  parser.onIncoming = (request, keepAlive) => {
    if (!takesChunks && request.headers["transfer-encoding"] !== undefined) {
      socket.write("HTTP/1.1 411 Length Required\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    } else if (unanswered.size < mostUnanswered) {
      unanswered.add(request.once("close", () => unanswered.delete(request)));
      return onIncoming(request, keepAlive);
    }
    socket.destroy();
    return -1;
  };
}

export async function startGuardedHttp(options: GuardedHttpOptions): Promise<GuardedHttp> {
  const { host, port, tls, page, onError = () => undefined } = options;
  const first = tls && readTlsFiles(tls);
  const trusted = new TrustedConnections(first?.ca ?? "");
  const handle = (request: IncomingMessage, response: ServerResponse): void => {
    const { socket } = request;
    const distrusted =
      socket instanceof TLSSocket && socket.authorized
        ? trusted.whyRefused(socket, () => socket.getPeerCertificate().raw)
        : undefined;
    if (distrusted !== undefined) {
      send(response.setHeader("connection", "close"), text(403, `${distrusted}\n`));
      return;
    }
    if (page !== undefined && isForPage(request)) {
      page(request, response);
      return;
    }
    answer(options, request).then(
      (result) => send(response, result),
      (error: unknown) => {
        onError(error);
        send(response, text(500, `${messageOf(error)}\n`));
      },
    );
  };
  const secure =
    first === undefined
      ? undefined
      : https.createServer({ ...contextOf(first), ...limits, handshakeTimeout: requestTimeoutMs }, handle);
  const server =
    secure?.on("secureConnection", stopFloods) ?? createServer(limits, handle).on("connection", stopFloods);
  const clear = secure && page && alsoInTheClear(secure, page);
  const unwatch =
    tls === undefined || secure === undefined
      ? () => undefined
      : watchTlsFiles(
          tls,
          (texts) => {
            secure.setSecureContext(contextOf(texts));
            trusted.update(texts.ca);
          },
          onError,
        );
  const open = new Set<Socket>();
  server.on("connection", (socket: Socket) => {
    open.add(socket.once("close", () => open.delete(socket)));
    if (open.size > maxConnections) {
      // The oldest of the address that has the most: a health check always gets in.
      const byAddress = [...Map.groupBy(open, (each) => each.remoteAddress).values()];
      const [oldest = socket] = byAddress.reduce((most, each) => (each.length > most.length ? each : most));
      open.delete(oldest.destroy());
    }
  });
  server.unref();
  await new Promise<void>((resolve, reject) => {
    server.once("error", reject);
    server.listen(port, host, () => {
      server.removeListener("error", reject);
      resolve();
    });
  }).catch((error: unknown) => {
    unwatch();
    clear?.close();
    throw error;
  });
  return {
    port: (server.address() as AddressInfo).port,
    close() {
      unwatch();
      server.close();
      server.closeAllConnections();
      clear?.close().closeAllConnections();
    },
  };
}

const isForPage = ({ url = "" }: IncomingMessage): boolean => /^\/(?:$|\?|web\/|api\/)/.test(url);

export const isFromThisMachine = ({ remoteAddress = "" }: Socket): boolean =>
  /^(?:::1$|(?:::ffff:)?127\.)/.test(remoteAddress);

const tlsHandshake = 22;

/** Browsers don't know the cluster's authority. So over loopback the page, and only the page, needs no TLS. */
function alsoInTheClear(secure: https.Server, page: RequestListener) {
  const clear = createServer(limits, (request, response) =>
    isForPage(request) ? page(request, response) : request.socket.destroy(),
  );
  clear.on("connection", stopFloods).emit("listening"); // starts its timeouts
  const [handshake] = secure.listeners("connection");
  secure.removeAllListeners("connection").on("connection", (socket: Socket) => {
    if (!isFromThisMachine(socket)) {
      handshake?.call(secure, socket);
      return;
    }
    const silent = setTimeout(() => socket.destroy(), requestTimeoutMs).unref();
    socket.on("error", () => undefined);
    socket.once("data", (first: Buffer) => {
      clearTimeout(silent);
      socket.pause().unshift(first);
      if (first[0] === tlsHandshake) {
        handshake?.call(secure, socket);
      } else {
        clear.emit("connection", socket);
        socket.resume();
      }
    });
  });
  return clear;
}

/** A client without a certificate may connect, and then needs the token. */
function contextOf({ ca, cert, key }: TlsTexts): https.ServerOptions {
  return { ca, cert, key, requestCert: true, rejectUnauthorized: false, minVersion: "TLSv1.2" };
}

async function answer(options: GuardedHttpOptions, request: IncomingMessage): Promise<HttpAnswer> {
  const { routes } = options;
  const path = (request.url ?? "/").split("?", 1)[0] ?? "/";
  const route = Object.hasOwn(routes, path) ? routes[path] : undefined;
  const known = isKnown(options, request);
  if (!known && route?.open !== true) {
    return text(401, "this needs a client certificate or the cluster's token\n");
  }
  if (route?.forOperators === true && !isOperator(request)) {
    return text(403, "this needs an operator's certificate\n");
  }
  if (route?.posted === true) {
    return request.method === "POST" &&
      Number(request.headers["content-length"]) <=
        (route.forOperators === true ? maxOperatorBytes : maxBodyBytes)
      ? await route.answer(known, Buffer.concat(await request.toArray().catch(() => [])).toString("utf8"))
      : text(405, "only POST with a short body is allowed\n");
  }
  if (request.method !== "GET" && request.method !== "HEAD") {
    return text(405, "only GET is allowed\n");
  }
  if (route === undefined) {
    return text(404, `there are ${Object.keys(routes).join(", ")}\n`);
  }
  return await route.answer(known, "", request.headers.accept);
}

function isOperator({ socket }: IncomingMessage): boolean {
  return (
    socket instanceof TLSSocket && socket.authorized && socket.getPeerCertificate().subject.OU === "operator"
  );
}

function isKnown({ tls, token }: GuardedHttpOptions, { socket, headers }: IncomingMessage): boolean {
  if (tls === undefined && token === undefined) {
    return true;
  }
  if (socket instanceof TLSSocket && socket.authorized) {
    return true;
  }
  // A token that can't be read throws: every caller is refused, and the log says why.
  return token !== undefined && hasToken(headers.authorization, token());
}

function text(code: number, body: string): HttpAnswer {
  return { code, type: "text/plain", body };
}

function send(response: ServerResponse, { code = 200, type, body }: HttpAnswer): void {
  const challenge = code === 401 ? { "www-authenticate": "Bearer" } : {};
  response.writeHead(code, { "content-type": type, "cache-control": "no-store", ...challenge }).end(body);
}

export type HttpRequest = {
  readonly host: string;
  readonly port: number;
  readonly path: string;
  /** What the server's certificate is checked against, when its address isn't in it. */
  readonly serverName?: string;
  readonly tls?: TlsFiles | undefined;
  readonly token?: string | undefined;
  readonly timeoutMs: number;
};

/** GET as one of the cluster. It doesn't use fetch(), which refuses the ports that browsers block, such as 10080. */
export async function guardedGet(
  asked: HttpRequest,
): Promise<{ readonly code: number; readonly body: string }> {
  const { host, port, path, serverName, tls, token, timeoutMs } = asked;
  const headers = token === undefined ? {} : { authorization: `Bearer ${token}` };
  const signal = AbortSignal.timeout(timeoutMs);
  const identity = tls && {
    ...readTlsFiles(tls),
    ...(serverName !== undefined && { servername: serverName }),
  };
  const get = tls === undefined ? plainGet : https.get;
  return await new Promise((resolve, reject) => {
    const request = get({ host, port, path, headers, signal, agent: false, ...identity }, (response) => {
      let body = "";
      response.setEncoding("utf8");
      response.on("data", (chunk: string) => (body += chunk));
      response.on("end", () => resolve({ code: response.statusCode ?? 0, body }));
      response.on("error", reject);
    });
    request.on("error", reject);
  });
}
