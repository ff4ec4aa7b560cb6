/** HTTP: connections, bodies and their bounds. */
import { once } from "node:events";
import * as http from "node:http";
import * as https from "node:https";
import * as net from "node:net";
import { stopFloods } from "@quorate/common";
import { revisionOf, revisionPath } from "@quorate/config/rest-config.ts";
import type { Answer, Request } from "@quorate/rest";
import { PeerWatch } from "../transport/peer-watch.ts";
import type { Api } from "./api.ts";
import { Cancellation } from "./cancellation.ts";
import { corsHeaders, preflight } from "./cors.ts";
import type { Counts } from "./counts.ts";
import { Refused, refusals } from "./refusals.ts";
import type { Setup, Warn } from "./setup.ts";
import { Tokens } from "./tokens.ts";

const headersMs = 10_000;
/** Longer than load balancers keep an idle connection, so that they close it first. */
const keepAliveMs = 65_000;
/** When it leaves, busy clients hear that in an answer. Closing their connections could cut a request on its way. */
const graceMs = 1_000;
const maxPipelined = 32;
const framing = /^(content-length|transfer-encoding|connection|trailer)$/i;
const noBody = new Uint8Array();

export class Listener {
  readonly #setup: Setup;
  readonly #api: Api;
  readonly #counts: Counts;
  readonly #warn: Warn;
  readonly #tokens: Tokens;
  readonly #server: http.Server;
  /** With the number of requests that are not answered. */
  readonly #sockets = new Map<net.Socket, { requests: number }>();

  constructor(setup: Setup, api: Api, counts: Counts, warn: Warn) {
    this.#setup = setup;
    this.#api = api;
    this.#counts = counts;
    this.#warn = warn;
    this.#tokens = new Tokens(setup.config, setup.jwtSecret, warn);
    const options = {
      headersTimeout: headersMs,
      keepAliveTimeout: keepAliveMs,
      connectionsCheckingInterval: 2_000,
    };
    this.#server = setup.https
      ? https.createServer({ ...options, ...setup.https, handshakeTimeout: headersMs })
      : http.createServer(options);
    const peers = new PeerWatch();
    peers.allowSilence(setup.silentPeerMs);
    this.#server.on("connection", (socket: net.Socket) => peers.addSocket(socket));
    this.#server.maxConnections = setup.config.connections;
    this.#server.timeout = setup.config.requestMs + headersMs;
    this.#server.on(setup.https ? "secureConnection" : "connection", (socket: net.Socket) => {
      stopFloods(socket, { mostUnanswered: maxPipelined, takesChunks: true });
      this.#sockets.set(socket, { requests: 0 });
      socket.once("close", () => this.#sockets.delete(socket));
    });
    this.#server.on("request", (request, response) => {
      const serve = () =>
        this.#serve(request, response).catch((error) => {
          warn("an answer of REST can't be sent", error);
          response.destroy();
        });
      const use = this.#sockets.get(request.socket);
      if (use === undefined || ++use.requests > maxPipelined) {
        request.socket.destroy();
        return;
      }
      response.once("close", () => use.requests--);
      // A pipelined request has no socket until those before it are answered.
      if (response.socket === null) {
        response.once("socket", serve);
      } else {
        void serve();
      }
    });
  }

  async open(fd: number | undefined): Promise<void> {
    const { host, config } = this.#setup;
    await once(
      this.#server.listen(fd === undefined ? { host, port: config.port } : { fd }, 4096),
      "listening",
    );
    this.#server.on("error", (error) => this.#warn("REST can't accept a connection", error));
  }

  async drain(): Promise<void> {
    const idle = setInterval(() => {
      for (const [socket, { requests }] of this.#sockets) {
        if (requests === 0) {
          socket.destroy();
        }
      }
    }, graceMs);
    const all = setTimeout(() => this.#server.closeAllConnections(), this.#server.timeout);
    // The close() of HTTP would end idle connections at once.
    await new Promise((resolve) => net.Server.prototype.close.call(this.#server, resolve));
    clearInterval(idle);
    clearTimeout(all);
  }

  async #serve(request: http.IncomingMessage, response: http.ServerResponse): Promise<void> {
    const sinceMs = performance.now();
    const { requestMs } = this.#setup.config;
    const cancellation = new Cancellation();
    let heldBytes = 0;
    const hold = (bytes: number): void => {
      if (!response.closed) {
        heldBytes += bytes;
        this.#api.room.hold(bytes);
      }
    };
    const timer = setTimeout(
      () => (response.writableEnded ? response.destroy() : cancellation.end(refusals.late())),
      requestMs,
    );
    response.once("close", () => {
      this.#api.room.release(heldBytes);
      clearTimeout(timer);
      if (!response.writableEnded) {
        cancellation.end(refusals.gone());
      }
    });
    const answer = await this.#answer(request, cancellation, hold).catch((error) => {
      if (error instanceof Refused) {
        return error.answer;
      }
      this.#warn("a bug in a request of REST", error);
      return refusals.bug().answer;
    });
    this.#counts.answered(answer.status, performance.now() - sinceMs);
    if (!response.closed) {
      hold(answer.body.length);
      timer.refresh(); // the client has as long again to read it
      this.#send(request, response, answer);
    }
  }

  async #answer(
    request: http.IncomingMessage,
    cancellation: Cancellation,
    hold: (bytes: number) => void,
  ): Promise<Answer> {
    const { method = "GET", url = "/" } = request;
    const { remoteAddress = "", remotePort } = request.socket;
    const peer = `${remoteAddress.includes(":") ? `[${remoteAddress}]` : remoteAddress}:${remotePort}`;
    const { "set-cookie": _, ...headers } = request.headers as Request["headers"];
    const allowed = preflight(method, headers);
    if (allowed !== undefined) {
      return allowed;
    }
    const { config } = this.#setup;
    if (url === revisionPath) {
      await cancellation.wait(this.#api.ready());
      return {
        status: 200,
        headers: [
          ["ETag", revisionOf(config, this.#setup)],
          ["Cache-Control", "no-store"],
        ],
        body: "",
      };
    }
    const { pathPrefix = "" } = config;
    if (!url.startsWith(`${pathPrefix}/`)) {
      throw new Refused(404, "PGRST125", "Invalid path specified in request URL");
    }
    const caller = await this.#tokens.callerOf(headers["authorization"], Date.now());
    const hasBody = (headers["content-length"] ?? headers["transfer-encoding"]) !== undefined;
    const body = hasBody ? await cancellation.wait(this.#bodyOf(request, hold)) : noBody;
    const answer = await this.#api.answer(
      { method, url: url.slice(pathPrefix.length), headers, body },
      { ...caller, peer },
      cancellation,
    );
    for (const header of answer.headers) {
      if (/^(Content-)?Location$/.test(header[0]) && answer.status < 300 && header[1].startsWith("/")) {
        header[1] = pathPrefix + header[1];
      }
    }
    return answer;
  }

  #bodyOf(request: http.IncomingMessage, hold: (bytes: number) => void): Promise<Uint8Array> {
    const { bodyBytes } = this.#setup.config;
    if (Number(request.headers["content-length"]) > bodyBytes) {
      throw refusals.body(bodyBytes);
    }
    return new Promise((resolve, reject) => {
      // Copied, because each of a million tiny chunks would cost far more than its bytes.
      let body = Buffer.alloc(0);
      let size = 0;
      const take = (chunk: Buffer): void => {
        const end = size + chunk.length;
        hold(chunk.length);
        if (end > bodyBytes || !this.#api.room.takes(end)) {
          request.off("data", take);
          body = Buffer.alloc(0);
          reject(end > bodyBytes ? refusals.body(bodyBytes) : refusals.busy());
          return;
        }
        if (end > body.length) {
          body = Buffer.concat([body], Math.min(end + size, bodyBytes));
        }
        size += chunk.copy(body, size);
      };
      request.on("data", take).once("end", () => resolve(body.subarray(0, size)));
    });
  }

  #send(request: http.IncomingMessage, response: http.ServerResponse, answer: Answer): void {
    const { status, statusText, body } = answer;
    const cors = corsHeaders(this.#setup.config.corsOrigins, request.headers.origin);
    const isOwn = (name: string) =>
      name !== "Vary" && answer.headers.some(([own]) => own.toLowerCase() === name.toLowerCase());
    const headers = [
      ...answer.headers.filter(([name]) => !framing.test(name)),
      ...cors.filter(([name]) => !isOwn(name)),
    ].flat();
    if (status !== 204 && status !== 304 && request.method !== "HEAD") {
      headers.push("Content-Length", String(Buffer.byteLength(body)));
    }
    if (!this.#server.listening || (status === 504 && !request.complete)) {
      headers.push("Connection", "close");
    }
    response.writeHead(status, statusText ?? http.STATUS_CODES[status] ?? "", headers).end(body);
  }
}
