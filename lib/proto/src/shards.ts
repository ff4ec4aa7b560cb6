/** Both ends of the service Shards. Only clusters that are shards load it. */
import type { Server, ServerUnaryCall, ServiceError, sendUnaryData } from "@grpc/grpc-js";
import { messageOf } from "@quorate/common";
import { ZodError, z } from "zod";
import { dial, toRpcError } from "./client.ts";
import { ShardsService } from "./wire.ts";

const name = z.string().min(1).max(400);
const identifier = z.string().regex(/^\d{1,20}$/);
const bigint = z.string().regex(/^-?\d{1,19}$/);
const asker = z.object({ shard: name, identifier });
const doubt = z.object({ name, database: name, ageMs: z.int().min(0), why: z.string() });
const sleepStep = z.enum(["check", "point", "drain", "hold", "confirm", "stop", "release"]);
const sleepManner = z.enum(["idle", "asked", "forced"]);

const calls = {
  outcome: [
    z.object({ asker, database: name, name, question: z.enum(["ask", "settle"]) }),
    z.object({ outcome: z.enum(["committed", "aborted", "undecided", "unknown"]), clock: bigint }),
  ],
  takeBlock: [
    z.object({
      asker,
      database: name,
      home: identifier,
      version: name,
      sequence: name,
      count: z.int().min(1),
    }),
    z.object({ low: bigint, high: bigint }),
  ],
  skipIds: [z.object({ asker, database: name, below: bigint }), z.object({ next: bigint })],
  doubts: [z.object({}), z.object({ doubts: z.array(doubt), neededSinceMs: z.int().min(0) })],
  backups: [
    z.object({ point: z.string() }),
    z.object({ node: name, newest: z.string(), gap: z.string(), place: z.string(), missing: z.string() }),
  ],
  listPoint: [z.object({ asker, point: z.string() }), z.object({})],
  sleep: [
    z.object({
      asker,
      step: sleepStep.or(z.literal("use")),
      attempt: z.string().max(100),
      manner: sleepManner,
    }),
    z.object({ obstacles: z.array(z.string()), idleMs: z.number() }),
  ],
  wake: [z.object({}), z.object({})],
} as const;

export type ShardCall = keyof typeof calls;
export type ShardRequest<Call extends ShardCall> = z.output<(typeof calls)[Call][0]>;
export type ShardReply<Call extends ShardCall> = z.output<(typeof calls)[Call][1]>;
export type Asker = z.output<typeof asker>;
export type SleepStep = z.output<typeof sleepStep>;
export type SleepManner = z.output<typeof sleepManner>;
export type Doubt = z.output<typeof doubt>;

/** What a handler throws is thrown at the caller as this. */
export class ShardRefusal extends Error {
  /** This node doesn't lead, or another shard is meant. */
  readonly elsewhere: boolean;

  constructor(message: string, elsewhere = false) {
    super(message);
    this.elsewhere = elsewhere;
  }
}

/** `certified`: the name in the caller's certificate. Undefined: there are none, and the token has admitted it. */
export type ShardHandlers = {
  readonly [Call in ShardCall]: (
    request: ShardRequest<Call>,
    certified: string | undefined,
  ) => Promise<ShardReply<Call>>;
};

type Answered = { readonly refusal?: Pick<ShardRefusal, "message" | "elsewhere"> | null };

export function addShards(server: Server, handlers: ShardHandlers, hasCertificates: boolean): void {
  const serve =
    (which: ShardCall) => (call: ServerUnaryCall<unknown, object>, answer: sendUnaryData<object>) => {
      const certified = hasCertificates
        ? String(call.getAuthContext().sslPeerCertificate?.subject.CN)
        : undefined;
      const handle = async () => handlers[which](calls[which][0].parse(call.request) as never, certified);
      handle().then(
        (reply) => answer(null, reply),
        (error: unknown) => {
          const message = error instanceof ZodError ? z.prettifyError(error) : messageOf(error);
          answer(null, { refusal: { message, elsewhere: error instanceof ShardRefusal && error.elsewhere } });
        },
      );
    };
  server.addService(ShardsService.service, {
    outcome: serve("outcome"),
    takeBlock: serve("takeBlock"),
    skipIds: serve("skipIds"),
    doubts: serve("doubts"),
    backups: serve("backups"),
    listPoint: serve("listPoint"),
    sleep: serve("sleep"),
    wake: serve("wake"),
  });
}

export class ShardsClient {
  readonly #address: string;
  #link: ReturnType<typeof dial> | undefined;

  constructor(address: string) {
    this.#address = address;
  }

  /** Throws ShardRefusal or RpcError. */
  async call<Call extends ShardCall>(
    which: Call,
    request: ShardRequest<Call>,
    timeoutMs: number,
  ): Promise<ShardReply<Call>> {
    this.#link ??= dial(ShardsService, this.#address);
    const link = this.#link;
    const reply = await new Promise<Answered>((resolve, reject) => {
      const answered = (error: ServiceError | null, wire: Answered): void => {
        if (error === null) {
          resolve(wire);
          return;
        }
        // The next call must not inherit a connection that hangs.
        if (this.#link === link) {
          this.close();
        }
        reject(toRpcError(error, this.#address, which));
      };
      link.stub[which]?.(request, link.metadata(), { deadline: Date.now() + timeoutMs }, answered);
    });
    if (reply.refusal) {
      throw new ShardRefusal(reply.refusal.message, reply.refusal.elsewhere);
    }
    return calls[which][1].parse(reply) as ShardReply<Call>;
  }

  close(): void {
    this.#link?.stub.close();
    this.#link = undefined;
  }
}
