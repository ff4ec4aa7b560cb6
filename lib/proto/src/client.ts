/** The coordinator's end: one connection to one sidecar, promise methods, and the status stream. */

import {
  type CallOptions,
  type ChannelCredentials,
  type ChannelOptions,
  Metadata,
  type ServiceClientConstructor,
  type ServiceError,
  status,
} from "@grpc/grpc-js";
import {
  asCondition,
  type Condition,
  learnAddresses,
  QuorateError,
  saysRevoked,
  splitHostPort,
  withCondition,
} from "@quorate/common";
import { ZodError } from "zod";
import type { errorTable } from "./error-codes.ts";
import { conditionHeader, inPlainWords, transportCondition } from "./failure-words.ts";
import { Line, type Use } from "./line.ts";
import { accessTo, behalfHeader, clusterHeader, presentBehalf, serverNameFor } from "./tls.ts";
import type * as t from "./types.ts";
import { suspendedRestMs } from "./types.ts";
import { type Codec, codecs, SidecarService, statusCodec } from "./wire.ts";

/**
 * Why there is no answer. `refused`: no program listens there; `denied`: it refuses us, or belongs to another
 * cluster; `reset`: the connection broke.
 */
export type RpcFailure = "refused" | "denied" | "reset" | "timeout" | "aborted" | "protocol" | "internal";

export class RpcError extends QuorateError {
  readonly failure: RpcFailure;
  readonly address: string;
  /** The message without the address and the method. */
  readonly reason: string;
  constructor(
    failure: RpcFailure,
    address: string,
    message: string,
    reason = message,
    condition?: Condition,
  ) {
    super(
      `rpc_${failure}` satisfies keyof typeof errorTable,
      `${address}: ${message}`,
      withCondition(condition),
    );
    this.name = "RpcError";
    this.failure = failure;
    this.address = address;
    this.reason = reason;
  }
}

export type CallLimits = {
  /** From now; the default depends on the method (see defaultDeadlineMs). */
  readonly deadlineMs?: number;
  readonly signal?: AbortSignal;
};

/** Why a watch ended. It never reconnects by itself: when to try again is the coordinator's decision. */
export type WatchEnd = {
  readonly reason: "refused" | "reset" | "closed" | "timeout" | "cancelled" | "protocol";
  readonly message: string;
};

export type WatchOptions = t.WatchRequest & {
  /** No message for this long, beyond an announced rest, ends the watch with reason `timeout`. */
  readonly silenceMs: number;
  readonly signal?: AbortSignal;
};

export type WatchHandlers = {
  readonly status: (status: t.NodeStatus) => void;
  /** Called exactly once, last. */
  readonly end: (end: WatchEnd) => void;
};

export type SidecarClient = {
  readonly address: string;
  recruit(request: t.RecruitRequest, limits?: CallLimits): Promise<t.Reply<t.Recruited>>;
  fetch(request: t.FetchRequest, limits?: CallLimits): Promise<t.Reply<t.Fetched>>;
  elect(request: t.ElectRequest, limits?: CallLimits): Promise<t.Reply<t.Elected>>;
  follow(request: t.FollowRequest, limits?: CallLimits): Promise<t.Reply<t.Followed>>;
  changeRuleset(request: t.ChangeRulesetRequest, limits?: CallLimits): Promise<t.Reply<t.RulesetChanged>>;
  quiesce(request: t.QuiesceRequest, limits?: CallLimits): Promise<t.Reply<t.Quiesced>>;
  bootstrap(request: t.BootstrapRequest, limits?: CallLimits): Promise<t.Reply<t.Bootstrapped>>;
  control(request: t.ControlRequest, limits?: CallLimits): Promise<t.Reply<t.Controlled>>;
  record(request: t.RecordRequest, limits?: CallLimits): Promise<t.Reply<t.Recorded>>;
  events(request: t.EventsRequest, limits?: CallLimits): Promise<t.Reply<t.Events>>;
  leaseConnections(
    request: t.LeaseConnectionsRequest,
    limits?: CallLimits,
  ): Promise<t.Reply<t.LeasedConnections>>;
  answer?(request: t.AnswerRequest): Promise<object>;
  getStatus(limits?: CallLimits): Promise<t.NodeStatus>;
  /** Returns a function that cancels the watch. */
  watch(options: WatchOptions, handlers: WatchHandlers): () => void;
  /** Until the next call, gRPC no longer tries to connect. Calls that are under way continue. */
  hangUp?(): void;
  close(): void;
};

/** Instead of what the process shows everywhere (useClientAccess). */
export type ConnectOptions = {
  readonly credentials?: ChannelCredentials;
  readonly token?: () => string;
  readonly cluster?: string;
  /** Between attempts to connect: longer for a process that may lose a thousand sidecars, shorter for one in a hurry. */
  readonly reconnectMs?: number;
};

/** Requests with a timeout of their own get this much more, so that the sidecar answers first. */
const graceMs = 2_000;
const defaultDeadlineMs = {
  recruit: 10_000,
  elect: 10_000,
  follow: 30_000,
  bootstrap: 120_000,
  control: 60_000,
  record: 3_000,
  events: 5_000,
  leaseConnections: 2_000,
  answer: 5_000,
  getStatus: 3_000,
} as const;

const channelOptions = {
  "grpc.enable_http_proxy": 0,
  "grpc.enable_channelz": 0,
  "grpc.use_local_subchannel_pool": 1,
  // A container may come back with another address.
  "grpc.dns_min_time_between_resolutions_ms": 1_000,
  "grpc.service_config_disable_resolution": 1,
  "grpc.initial_reconnect_backoff_ms": 50,
  "grpc.min_reconnect_backoff_ms": 50,
  "grpc.max_reconnect_backoff_ms": 250,
  "grpc.max_receive_message_length": 16 * 1024 * 1024,
};

/**
 * From now on, all clients of one address use one connection. That saves a short-lived program its TLS handshakes.
 * Others keep their own, because a new client must not inherit a connection that hangs.
 */
export function shareConnections(): void {
  channelOptions["grpc.use_local_subchannel_pool"] = 0;
}

/** What a method of the loader's client looks like; the class itself is untyped. */
type UnaryMethod = (
  request: unknown,
  metadata: Metadata,
  options: CallOptions,
  callback: (error: ServiceError | null, reply: unknown) => void,
) => { cancel(): void };
type StreamMethod = (
  request: unknown,
  metadata: Metadata,
) => {
  on(event: "data", listener: (wire: unknown) => void): void;
  on(event: "error", listener: (error: ServiceError) => void): void;
  on(event: "end", listener: () => void): void;
  cancel(): void;
};

/** A client of the loader, and what it shows with each call. */
export function dial(
  Service: ServiceClientConstructor,
  address: string,
  options: ConnectOptions = {},
  more: ChannelOptions = {},
) {
  const { credentials, token, cluster } =
    options.credentials === undefined
      ? accessTo(address)
      : { credentials: options.credentials, token: options.token, cluster: options.cluster };
  const { host } = splitHostPort(address);
  void learnAddresses([host]);
  const stub = new Service(address, credentials, {
    ...channelOptions,
    ...(options.reconnectMs !== undefined && {
      "grpc.initial_reconnect_backoff_ms": options.reconnectMs,
      "grpc.max_reconnect_backoff_ms": options.reconnectMs,
    }),
    ...more,
    "grpc.ssl_target_name_override": serverNameFor(host),
  });
  const metadata = (): Metadata => {
    const shown = new Metadata();
    if (cluster !== undefined) {
      shown.set(clusterHeader, cluster);
    }
    const behalf = presentBehalf();
    if (behalf !== undefined) {
      shown.set(behalfHeader, Buffer.from(behalf));
    }
    try {
      if (token !== undefined) {
        shown.set("authorization", `Bearer ${token()}`);
      }
    } catch {
      // The file can't be read: the sidecar says that it doesn't know us.
    }
    return shown;
  };
  return { stub, metadata };
}

/** Connects lazily: the first call opens the connection, and a dead one is reopened by the next call. */
export function connectSidecar(address: string, options: ConnectOptions = {}): SidecarClient {
  const line = new Line(() => dial(SidecarService, address, options));

  function call<Request, Result>(
    name: string,
    codec: { readonly request: Codec<Request>; readonly reply: Codec<Result> },
    request: Request,
    limits: CallLimits,
    fallbackDeadlineMs: number,
  ): Promise<Result> {
    return new Promise((resolve, reject) => {
      const { signal } = limits;
      if (signal?.aborted) {
        reject(new RpcError("aborted", address, `${name} was aborted`));
        return;
      }
      const deadline = Date.now() + (limits.deadlineMs ?? fallbackDeadlineMs);
      const encoded = codec.request.encode(request);
      const { link, heard, end } = line.use();
      const method = (link.stub as unknown as Record<string, UnaryMethod>)[name];
      if (method === undefined) {
        throw new TypeError(`no such method: ${name}`);
      }
      const pending = method.call(link.stub, encoded, link.metadata(), { deadline }, (error, wire) => {
        end(error !== null && error.code !== status.CANCELLED);
        signal?.removeEventListener("abort", abort);
        if (error !== null) {
          reject(toRpcError(error, address, name));
          return;
        }
        heard();
        try {
          resolve(codec.reply.decode(wire));
        } catch (problem) {
          reject(new RpcError("protocol", address, `${name}: ${describeProblem(problem)}`));
        }
      });
      const abort = (): void => pending.cancel();
      signal?.addEventListener("abort", abort, { once: true });
    });
  }

  return {
    address,
    recruit: (r, limits = {}) => call("recruit", codecs.recruit, r, limits, defaultDeadlineMs.recruit),
    fetch: (r, limits = {}) => call("fetch", codecs.fetch, r, limits, r.timeoutMs + graceMs),
    elect: (r, limits = {}) => call("elect", codecs.elect, r, limits, defaultDeadlineMs.elect),
    follow: (r, limits = {}) => call("follow", codecs.follow, r, limits, defaultDeadlineMs.follow),
    changeRuleset: (r, limits = {}) =>
      call("changeRuleset", codecs.changeRuleset, r, limits, r.timeoutMs + graceMs),
    quiesce: (r, limits = {}) => call("quiesce", codecs.quiesce, r, limits, r.timeoutMs + graceMs),
    bootstrap: (r, limits = {}) =>
      call("bootstrap", codecs.bootstrap, r, limits, defaultDeadlineMs.bootstrap),
    control: (r, limits = {}) => call("control", codecs.control, r, limits, defaultDeadlineMs.control),
    record: (r, limits = {}) => call("record", codecs.record, r, limits, defaultDeadlineMs.record),
    events: (r, limits = {}) => call("events", codecs.events, r, limits, defaultDeadlineMs.events),
    leaseConnections: (r, limits = {}) =>
      call("leaseConnections", codecs.leaseConnections, r, limits, defaultDeadlineMs.leaseConnections),
    answer: (r) => call("answer", codecs.answer, r, {}, defaultDeadlineMs.answer),
    getStatus: (limits = {}) =>
      call(
        "getStatus",
        { request: { decode: () => ({}), encode: () => ({}) }, reply: statusCodec },
        {},
        limits,
        defaultDeadlineMs.getStatus,
      ),
    watch: (watchOptions, handlers) => watchStatus(line.use(), address, watchOptions, handlers),
    hangUp: () => line.hangUp(),
    close: () => line.close(),
  };
}

function watchStatus(
  { link, heard, end }: Use<ReturnType<typeof dial>>,
  address: string,
  options: WatchOptions,
  handlers: WatchHandlers,
): () => void {
  const { silenceMs, signal, ...request } = options;
  const { idleMs = 0 } = request;
  const stub = link.stub as unknown as { watch: StreamMethod };
  const stream = stub.watch(codecs.watch.request.encode(request), link.metadata());
  let over = false;
  let messages = 0;

  const finish = (reason: WatchEnd["reason"], message: string): void => {
    if (over) {
      return;
    }
    over = true;
    clearTimeout(silence);
    signal?.removeEventListener("abort", cancel);
    stream.cancel();
    end(reason !== "cancelled");
    handlers.end({ reason, message });
  };
  const cancel = (): void => finish("cancelled", "cancelled by the watcher");
  const expectWithin = (ms: number): NodeJS.Timeout =>
    setTimeout(() => {
      // It may be this process that was held up: what has come meanwhile is read first.
      const before = messages;
      setImmediate(() => {
        if (messages === before) {
          finish("timeout", `${address} has sent nothing for ${ms} ms`);
        }
      });
    }, ms);
  let silence = expectWithin(silenceMs);

  stream.on("data", (wire) => {
    if (over) {
      return;
    }
    messages++;
    heard();
    let decoded: t.NodeStatus;
    try {
      decoded = codecs.watch.reply.decode(wire);
    } catch (problem) {
      finish("protocol", describeProblem(problem));
      return;
    }
    clearTimeout(silence);
    // If a fleet's busy host is a second late, thousands of watches must not begin again.
    const restsMs = decoded.restsMs ?? 0;
    const isAtRest = decoded.sleep === "suspended" && restsMs > 0;
    silence = expectWithin(silenceMs + (isAtRest ? 1.5 * suspendedRestMs : Math.min(restsMs, idleMs)));
    handlers.status(decoded);
  });
  stream.on("error", (error) => {
    const failure = failureOf(error);
    const reason = inPlainWords(error.details || error.message);
    if (failure === "refused" || failure === "reset") {
      finish(failure, reason);
    } else if (failure === "denied") {
      finish("protocol", reason);
    } else if (failure === "timeout") {
      finish("timeout", reason);
    } else if (failure === "aborted") {
      finish("cancelled", reason);
    } else {
      finish("reset", reason);
    }
  });
  stream.on("end", () => finish("closed", `${address} ended the stream`));
  if (signal?.aborted) {
    queueMicrotask(cancel);
  } else {
    signal?.addEventListener("abort", cancel, { once: true });
  }
  return cancel;
}

export function toRpcError(error: ServiceError, address: string, method: string): RpcError {
  const reason = inPlainWords(error.details || error.message);
  return new RpcError(failureOf(error), address, `${method}: ${reason}`, reason, conditionOfCall(error));
}

function conditionOfCall({ details, message, metadata }: ServiceError): Condition | undefined {
  const said = details || message;
  return (
    asCondition(metadata?.get(conditionHeader)[0]) ??
    transportCondition(said) ??
    (saysRevoked(said) ? "certificate_revoked" : undefined)
  );
}

function failureOf(error: ServiceError): RpcFailure {
  switch (error.code) {
    case status.UNAVAILABLE:
      return /ECONNREFUSED|ENOENT|EHOSTUNREACH|ENETUNREACH|ENOTFOUND|No connection established|Name resolution/.test(
        error.details,
      )
        ? "refused"
        : "reset";
    case status.DEADLINE_EXCEEDED:
      return "timeout";
    case status.CANCELLED:
      return "aborted";
    case status.UNAUTHENTICATED:
    case status.FAILED_PRECONDITION:
      return "denied";
    case status.INVALID_ARGUMENT:
      return "protocol";
    default:
      return "internal";
  }
}

function describeProblem(problem: unknown): string {
  if (problem instanceof ZodError) {
    return `unexpected message: ${problem.issues.map((i) => `${i.path.join(".")}: ${i.message}`).join("; ")}`;
  }
  return String(problem);
}
