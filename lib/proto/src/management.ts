/** Both ends of the service Management: the operations of operations.ts, and a tunnel to the node's local socket. */
import type { Duplex } from "node:stream";
import {
  type ChannelOptions,
  type Server,
  type ServerDuplexStream,
  type ServerUnaryCall,
  type ServiceError,
  type sendUnaryData,
  status,
} from "@grpc/grpc-js";
import { asCondition, conditionOf, messageOf, QuorateError, withCondition } from "@quorate/common";
import { ZodError, z } from "zod";
import { type ConnectOptions, dial, toRpcError } from "./client.ts";
import { protoErrors } from "./error-codes.ts";
import { type Operation, openOperations, operations, type ReplyOf, type RequestOf } from "./operations.ts";
import { auditedName, operatorIn } from "./tls.ts";
import { ManagementService } from "./wire.ts";

export type * from "./operations.ts";
export { observingOperations, secretNames } from "./operations.ts";
export { onBehalfOf } from "./tls.ts";

/** `signal`: the caller has given up. `operator`: its name, unless the operation is open to all parts of the cluster. */
export type OperationHandlers = {
  readonly [Name in Operation]: (
    request: RequestOf<Name>,
    signal: AbortSignal,
    operator?: string,
  ) => Promise<ReplyOf<Name>>;
};

export type ManagementOptions = {
  readonly handlers: OperationHandlers;
  readonly openSocket: () => Duplex;
  /** False: there are no certificates, and the cluster's token has admitted the caller. */
  readonly hasCertificates: boolean;
  /** Whether the certificate of this name is that of a present node. */
  readonly isPeer?: (name: string) => boolean;
  /** For the log: an operator has asked for this. */
  readonly asked: (operator: string, what: string, isTunnel?: boolean) => void;
};

type Asked = { readonly operation: string; readonly json: string };
type Answered = { readonly json?: string; readonly code?: string; readonly problem?: string };
type Bytes = { readonly data: Buffer };

/** Returns the operator's name. */
function admit(
  call: Pick<ServerUnaryCall<Asked, Answered>, "getAuthContext" | "metadata">,
  options: ManagementOptions,
): string {
  const certificate = options.hasCertificates ? call.getAuthContext().sslPeerCertificate : undefined;
  const name = operatorIn(certificate);
  if (options.hasCertificates && name === undefined) {
    throw protoErrors.error(
      "not_an_operator",
      `the certificate of ${certificate?.subject.CN} is not an operator's`,
    );
  }
  return auditedName(name, call.metadata);
}

async function perform(call: ServerUnaryCall<Asked, Answered>, options: ManagementOptions): Promise<unknown> {
  const name = call.request.operation as Operation;
  if (!Object.hasOwn(operations, name)) {
    const message = `this node's release has no operation ${name}: upgrade the node`;
    throw protoErrors.error("rpc_protocol", message, withCondition("unknown_operation"));
  }
  const isPeer = (): boolean =>
    options.isPeer?.(String(call.getAuthContext().sslPeerCertificate?.subject.CN)) === true;
  const operator =
    openOperations.has(name) || (name === "secrets" && isPeer()) ? undefined : admit(call, options);
  const abort = new AbortController();
  call.on("cancelled", () => abort.abort());
  const request = operations[name][0].parse(JSON.parse(call.request.json));
  if (operator !== undefined) {
    options.asked(operator, "dryRun" in request && request.dryRun === true ? `${name} (dry run)` : name);
  }
  return await options.handlers[name](request as never, abort.signal, operator);
}

/** Passes bytes both ways, no faster than the receiver takes them. */
function splice(call: Duplex, socket: Duplex): void {
  call.on("data", ({ data }: Bytes) => !socket.writable || socket.write(data) || call.pause());
  socket.on("drain", () => call.resume());
  socket.on("data", (data: Buffer) => call.write({ data }) || socket.pause());
  call.on("drain", () => socket.resume());
  call.on("end", () => socket.end());
  socket.on("close", () => call.resume().end()); // else the other end could wait to write forever
}

export function addManagement(server: Server, options: ManagementOptions): void {
  server.addService(ManagementService.service, {
    perform(call: ServerUnaryCall<Asked, Answered>, answer: sendUnaryData<Answered>) {
      perform(call, options).then(
        (reply) => answer(null, { json: JSON.stringify(reply) }),
        (error: unknown) =>
          answer(null, {
            code: error instanceof QuorateError ? error.code : "rpc_internal",
            problem: error instanceof ZodError ? z.prettifyError(error) : messageOf(error),
            json: JSON.stringify({ condition: conditionOf(error) }),
          }),
      );
    },
    tunnel(call: ServerDuplexStream<Bytes, Bytes>) {
      const fail = (error: unknown) =>
        call.emit("error", { code: status.ABORTED, details: messageOf(error) });
      try {
        options.asked(admit(call, options), "a superuser's session", true);
      } catch (error) {
        fail(error);
        return;
      }
      const socket = options.openSocket().on("error", fail);
      call.on("cancelled", () => socket.destroy());
      splice(call as unknown as Duplex, socket);
    },
  });
}

export type ManagementClient = {
  /** Throws what the node has thrown, with its code, or RpcError. */
  perform<Name extends Operation>(
    operation: Name,
    request: RequestOf<Name>,
    timeoutMs: number,
  ): Promise<ReplyOf<Name>>;
  close(): void;
};

/** For repeated calls, which would otherwise each pay for a TLS handshake. Close it after a failure, and connect again. */
export function connectManagement(address: string, options: ConnectOptions = {}): ManagementClient {
  const { stub, metadata } = dial(ManagementService, address, options);
  return {
    async perform<Name extends Operation>(operation: Name, request: RequestOf<Name>, timeoutMs: number) {
      const asked: Asked = { operation, json: JSON.stringify(request) };
      const { json, code, problem } = await new Promise<Required<Answered>>((resolve, reject) => {
        const answered = (error: ServiceError | null, reply: Required<Answered>): void =>
          error === null ? resolve(reply) : reject(toRpcError(error, address, operation));
        stub["perform"]?.(asked, metadata(), { deadline: Date.now() + timeoutMs }, answered);
      });
      if (code !== "") {
        const condition = asCondition(JSON.parse(json).condition);
        throw new QuorateError(code, problem, withCondition(condition));
      }
      return operations[operation][1].parse(JSON.parse(json)) as ReplyOf<Name>;
    },
    close: () => stub.close(),
  };
}

/** Makes one call on a connection of its own. Throws what the node has thrown, with its code, or RpcError. */
export async function manage<Name extends Operation>(
  address: string,
  operation: Name,
  request: RequestOf<Name>,
  timeoutMs = 60_000,
  options: ConnectOptions = {},
): Promise<ReplyOf<Name>> {
  const client = connectManagement(address, options);
  return await client.perform(operation, request, timeoutMs).finally(client.close);
}

/** A machine that dies closes no connection. */
const pings = { "grpc.keepalive_time_ms": 10_000, "grpc.keepalive_timeout_ms": 15_000 };

/** Connects `socket` to the local socket of that node's Postgres. If that fails, `socket` ends with the error. */
export function tunnel(
  address: string,
  socket: Duplex,
  options?: ConnectOptions,
  more?: ChannelOptions,
): void {
  const { stub, metadata } = dial(ManagementService, address, options, { ...pings, ...more });
  const call: Duplex = stub["tunnel"]?.(metadata());
  call.on("error", (error: ServiceError) => socket.destroy(toRpcError(error, address, "tunnel")));
  call.on("status", () => stub.close());
  splice(call, socket);
}
