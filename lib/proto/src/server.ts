/** The sidecar's end: typed handlers behind a gRPC server. */

import type { Socket } from "node:net";
import {
  Metadata,
  Server,
  ServerCredentials,
  ServerInterceptingCall,
  type ServerInterceptor,
  ServerListenerBuilder,
  type ServerUnaryCall,
  type ServerWritableStream,
  type sendUnaryData,
  status,
} from "@grpc/grpc-js";
import {
  type Condition,
  hasToken,
  readTlsFiles,
  type TlsFiles,
  TrustedConnections,
  watchTlsFiles,
} from "@quorate/common";
import { ZodError } from "zod";
import { Callers, type UnknownLimits } from "./callers.ts";
import { conditionHeader } from "./failure-words.ts";
import { serializeStatus } from "./services.ts";
import { auditedName, clusterHeader, operatorIn } from "./tls.ts";
import type * as t from "./types.ts";
import { type Codec, codecs, SidecarService, statusCodec } from "./wire.ts";

export type CallContext = {
  /** Aborted when the caller gave up or its connection broke. */
  readonly signal: AbortSignal;
  readonly peer: string;
  /** Returns the name by which the audit trail shows the caller. `claimed`: for whom it says that it acts. */
  readonly nameOf?: (claimed: string | undefined) => string;
};

export type Subscription = {
  /** A watcher that reads too slowly gets only the latest status. */
  readonly send: (status: t.NodeStatus) => void;
  readonly end: () => void;
  readonly signal: AbortSignal;
  /** The watcher's address and port. */
  readonly peer?: string;
};

export type SidecarHandlers = {
  recruit(request: t.RecruitRequest, context: CallContext): Promise<t.Reply<t.Recruited>>;
  fetch(request: t.FetchRequest, context: CallContext): Promise<t.Reply<t.Fetched>>;
  elect(request: t.ElectRequest, context: CallContext): Promise<t.Reply<t.Elected>>;
  follow(request: t.FollowRequest, context: CallContext): Promise<t.Reply<t.Followed>>;
  changeRuleset(request: t.ChangeRulesetRequest, context: CallContext): Promise<t.Reply<t.RulesetChanged>>;
  quiesce(request: t.QuiesceRequest, context: CallContext): Promise<t.Reply<t.Quiesced>>;
  bootstrap(request: t.BootstrapRequest, context: CallContext): Promise<t.Reply<t.Bootstrapped>>;
  control(request: t.ControlRequest, context: CallContext): Promise<t.Reply<t.Controlled>>;
  record(request: t.RecordRequest, context: CallContext): Promise<t.Reply<t.Recorded>>;
  events(request: t.EventsRequest, context: CallContext): Promise<t.Reply<t.Events>>;
  leaseConnections(
    request: t.LeaseConnectionsRequest,
    context: CallContext,
  ): Promise<t.Reply<t.LeasedConnections>>;
  answer?(request: t.AnswerRequest): void;
  getStatus(context: CallContext): Promise<t.NodeStatus>;
  /** Called once per watcher; the subscription's signal says when it is over. */
  watch(request: t.WatchRequest, subscription: Subscription): void;
};

export type SidecarServerOptions = {
  readonly host: string;
  /** 0: any free port. */
  readonly port: number;
  readonly credentials?: ServerCredentials;
  /** The files of `credentials`. Callers whose certificates they revoke are refused, and their connections end. */
  readonly tls?: TlsFiles | undefined;
  /** Every caller must show it. */
  readonly token?: (() => string | readonly string[]) | undefined;
  /** Our own cluster: callers that name another one are refused. */
  readonly cluster?: string;
  /** Why the node takes no part in its cluster. Only the other services answer then. */
  readonly whyAway?: () => string | undefined;
  /** Adds another service behind the same checks. */
  readonly more?: (server: Server) => void;
  readonly unknownCallers?: UnknownLimits;
  /** A handler threw: a bug or an unexpected failure; the caller gets INTERNAL. */
  readonly onError: (method: string, error: unknown) => void;
};

export type SidecarServer = {
  readonly port: number;
  /** Ends all calls; watchers see `closed` if their subscriptions were ended before. */
  readonly stop: () => Promise<void>;
};

/** At the same time, by one connection. */
const maxCalls = 100;

export async function startSidecarServer(
  options: SidecarServerOptions,
  handlers: SidecarHandlers,
): Promise<SidecarServer> {
  const trusted = new TrustedConnections(options.tls === undefined ? "" : readTlsFiles(options.tls).ca);
  /** By address and port, as calls name them. */
  const sockets = new Map<string, Socket>();
  const distrust = (call: Caller): Refusal | undefined => {
    if (options.tls === undefined) {
      return undefined;
    }
    const socket = sockets.get(call.getPeer());
    if (socket === undefined) {
      return { code: status.UNAVAILABLE, details: "the connection has ended" };
    }
    const refusal = trusted.refusalOf(socket, () => call.getAuthContext().sslPeerCertificate?.raw);
    return (
      refusal && {
        code: status.UNAUTHENTICATED,
        details: refusal.why,
        ...(refusal.isRevoked && { condition: "certificate_revoked" }),
      }
    );
  };
  const server = new Server({
    "grpc.max_receive_message_length": 16 * 1024 * 1024,
    "grpc.max_concurrent_streams": maxCalls,
    interceptors: [
      authenticator(options, distrust, (peer, path) => callers.admitted(peer, /\/tunnel$/i.test(path))),
    ],
  });

  function unary<Request, Result>(
    name: string,
    codec: { readonly request: Codec<Request>; readonly reply: Codec<Result> },
    handler: (request: Request, context: CallContext) => Promise<Result>,
  ): (call: ServerUnaryCall<unknown, unknown>, callback: sendUnaryData<unknown>) => void {
    return (call, callback) => {
      let request: Request;
      try {
        request = codec.request.decode(call.request);
      } catch (problem) {
        callback({ code: status.INVALID_ARGUMENT, details: `${name}: ${describeProblem(problem)}` });
        return;
      }
      const abort = new AbortController();
      call.on("cancelled", () => abort.abort());
      const nameOf = (claimed: string | undefined): string =>
        auditedName(operatorIn(call.getAuthContext().sslPeerCertificate), call.metadata, claimed);
      handler(request, { signal: abort.signal, peer: call.getPeer(), nameOf }).then(
        (result) => callback(null, codec.reply.encode(result)),
        (error: unknown) => {
          options.onError(name, error);
          callback({
            code: status.INTERNAL,
            details: `${name}: ${error instanceof Error ? error.message : String(error)}`,
          });
        },
      );
    };
  }

  const emptyRequest: Codec<object> = { decode: () => ({}), encode: () => ({}) };
  server.addService(SidecarService.service, {
    recruit: unary("recruit", codecs.recruit, handlers.recruit),
    fetch: unary("fetch", codecs.fetch, handlers.fetch),
    elect: unary("elect", codecs.elect, handlers.elect),
    follow: unary("follow", codecs.follow, handlers.follow),
    changeRuleset: unary("changeRuleset", codecs.changeRuleset, handlers.changeRuleset),
    quiesce: unary("quiesce", codecs.quiesce, handlers.quiesce),
    bootstrap: unary("bootstrap", codecs.bootstrap, handlers.bootstrap),
    control: unary("control", codecs.control, handlers.control),
    record: unary("record", codecs.record, handlers.record),
    events: unary("events", codecs.events, handlers.events),
    leaseConnections: unary("leaseConnections", codecs.leaseConnections, handlers.leaseConnections),
    answer: unary("answer", codecs.answer, async (request) => {
      handlers.answer?.(request);
      return {};
    }),
    getStatus: unary("getStatus", { request: emptyRequest, reply: statusCodec }, (_, context) =>
      handlers.getStatus(context),
    ),
    watch: (call: ServerWritableStream<unknown, unknown>) => serveWatch(call, handlers),
  });
  options.more?.(server);

  const injector = server.createConnectionInjector(options.credentials ?? ServerCredentials.createInsecure());
  const callers = new Callers((socket) => {
    const peer = `${socket.remoteAddress}:${socket.remotePort}`;
    sockets.set(
      peer,
      socket.once("close", () => sockets.get(peer) === socket && sockets.delete(peer)),
    );
    injector.injectConnection(socket);
  }, options.unknownCallers);
  const port = await callers.listen(options.host, options.port);
  const unwatch =
    options.tls && watchTlsFiles(options.tls, ({ ca }) => trusted.update(ca), undefined, { atOnce: true });
  const stop = (): Promise<void> => {
    unwatch?.();
    return stopServer(server, callers);
  };
  return { port, stop };
}

const denied: Refusal = {
  code: status.UNAUTHENTICATED,
  details: "this sidecar answers only those who show the cluster's token (secrets/api.token)",
  condition: "wrong_token",
};

type Refusal = { readonly code: status; readonly details: string; readonly condition?: Condition };
type Caller = Pick<ServerInterceptingCall, "getPeer" | "getAuthContext">;

/** A caller is refused on the headers alone, so that its message, which may be large, is never read. */
function authenticator(
  options: SidecarServerOptions,
  distrust: (call: Caller) => Refusal | undefined,
  admitted: (peer: string, path: string) => void,
): ServerInterceptor {
  return (method, call) =>
    new ServerInterceptingCall(call, {
      start: (next) => {
        const listener = new ServerListenerBuilder().withOnReceiveMetadata((metadata, pass) => {
          const refusal = distrust(call) ?? refusalOf(metadata, options) ?? absence(method.path, options);
          if (refusal === undefined) {
            admitted(call.getPeer(), method.path);
            pass(metadata);
          } else {
            const trailers = new Metadata();
            if (refusal.condition !== undefined) {
              trailers.set(conditionHeader, refusal.condition);
            }
            call.sendStatus({ code: refusal.code, details: refusal.details, metadata: trailers });
          }
        });
        next(listener.build());
      },
    });
}

function absence(method: string, { whyAway }: SidecarServerOptions): Refusal | undefined {
  const details = whyAway?.();
  return details !== undefined && Object.values(SidecarService.service).some(({ path }) => path === method)
    ? { code: status.UNAVAILABLE, details }
    : undefined;
}

function refusalOf(metadata: Metadata, { token, cluster }: SidecarServerOptions): Refusal | undefined {
  if (!mayCall(metadata, token)) {
    return denied;
  }
  const meant = metadata.get(clusterHeader)[0]?.toString();
  return meant === undefined || cluster === undefined || meant === cluster
    ? undefined
    : {
        code: status.FAILED_PRECONDITION,
        details: `wrong_cluster: this node belongs to cluster ${cluster}, not to ${meant}`,
      };
}

function mayCall(metadata: Metadata, token: SidecarServerOptions["token"]): boolean {
  if (token === undefined) {
    return true;
  }
  try {
    return hasToken(metadata.get("authorization")[0]?.toString(), token());
  } catch {
    return false; // its own copy can't be read
  }
}

/** A status usually goes to several watchers. */
const encoded = new WeakMap<t.NodeStatus, Buffer>();

function bytesOf(value: t.NodeStatus): Buffer {
  const bytes = encoded.get(value) ?? serializeStatus(statusCodec.encode(value));
  encoded.set(value, bytes);
  return bytes;
}

function serveWatch(call: ServerWritableStream<unknown, unknown>, handlers: SidecarHandlers): void {
  let request: t.WatchRequest;
  try {
    request = codecs.watch.request.decode(call.request);
  } catch (problem) {
    call.emit("error", { code: status.INVALID_ARGUMENT, details: `watch: ${describeProblem(problem)}` });
    return;
  }
  const abort = new AbortController();
  const over = (): void => abort.abort();
  call.on("cancelled", over);
  call.on("close", over);
  call.on("error", over);
  let blocked = false;
  let latest: t.NodeStatus | null = null;
  const send = (value: t.NodeStatus): void => {
    if (abort.signal.aborted) {
      return;
    }
    if (blocked) {
      latest = value;
    } else {
      blocked = !call.write(bytesOf(value));
    }
  };
  call.on("drain", () => {
    blocked = false;
    const missed = latest;
    latest = null;
    if (missed !== null) {
      send(missed);
    }
  });
  handlers.watch(request, {
    signal: abort.signal,
    peer: call.getPeer(),
    send,
    end: () => {
      if (!abort.signal.aborted) {
        call.end();
      }
    },
  });
}

/** Lets calls in flight finish for a moment, then cuts them. */
function stopServer(server: Server, callers: Callers): Promise<void> {
  const drainTimeoutMs = 500;
  return new Promise((resolve) => {
    const force = setTimeout(() => {
      server.forceShutdown();
      resolve();
    }, drainTimeoutMs);
    const ended = new Promise<void>((done) => server.tryShutdown(() => done()));
    void Promise.all([ended, callers.close()]).then(() => {
      clearTimeout(force);
      resolve();
    });
  });
}

function describeProblem(problem: unknown): string {
  if (problem instanceof ZodError) {
    return problem.issues.map((i) => `${i.path.join(".")}: ${i.message}`).join("; ");
  }
  return String(problem);
}
