/**
 * The shell around the node core (lib/consensus/src/node.ts): performs its effects, feeds their results back.
 * What is honoured, in which order, and what is durable before what is answered is decided there.
 * A promise that can't be written is obeyed, reported, and written again every half second.
 */
import { assert, assertNever, messageOf } from "@quorate/common";
import {
  attachRequestId,
  type ControlCommand as CoreCommand,
  type ControlResult as CoreResult,
  coordinatorId,
  type Era,
  isOwnRequest,
  type NodeAnswer,
  type NodeEffect,
  type NodeEvent,
  type NodeId,
  type NodeRequest,
  type NodeState,
  type Promised,
  stepNode,
} from "@quorate/consensus";
import type { CommandSender, Sending } from "./command-sender.ts";
import type { Peer } from "./conninfo.ts";
import type { ControlConnection } from "./control-client.ts";
import type { ControlStatus } from "./control-protocol.ts";
import type { SidecarNodeOptions } from "./node-options.ts";
import type { NodeStores } from "./node-stores.ts";
import type { Supervisor } from "./supervisor.ts";

const followTimeoutMs = 20_000;
const rewriteAfterMs = 500;

export type SubmitOptions = {
  readonly signal: AbortSignal;
  /** This limits the command on the control socket. */
  readonly timeoutMs: number;
  /** This is where the leader (for follow) or the source (for fetch) is reached. */
  readonly peer?: Peer;
  /** Is called if the node must be copied before it can follow, which takes long. */
  readonly onCloning?: () => void;
};

export type Pending = SubmitOptions &
  Sending & {
    readonly request: NodeRequest;
    readonly resolve: (answer: NodeAnswer) => void;
  };

type Parts = NodeStores &
  Pick<SidecarNodeOptions, "logger" | "onEvent"> & {
    readonly supervisor: Supervisor;
    readonly commands: CommandSender;
    readonly shutdown: AbortSignal;
    /** Makes this node's data as a copy of the leader's. */
    readonly copy: (leader: NodeId, peer: Peer) => Promise<void>;
    readonly putAside: (era: number) => Promise<void>;
    /** Is called when a new promise is durable. */
    readonly promised: () => void;
  };

export class CoreRunner {
  readonly #parts: Parts;
  readonly #pending = new Map<string, Pending>();
  #state: NodeState;
  #attaching: ControlConnection | null = null;
  #rewrite: NodeJS.Timeout | undefined;
  #nextRequest = 1;
  #closed = false;

  constructor(state: NodeState, parts: Parts) {
    this.#state = state;
    this.#parts = parts;
  }

  get state(): NodeState {
    return this.#state;
  }

  /** Runs a request through the core. Never rejects for what Postgres or a coordinator does. */
  async submit(request: NodeRequest, options: SubmitOptions): Promise<NodeAnswer> {
    const startedAtMs = performance.now();
    await this.#settle(options.signal);
    const requestId = `r${this.#nextRequest++}`;
    const answer = await new Promise<NodeAnswer>((resolve) => {
      this.#pending.set(requestId, { ...options, request, resolve });
      this.step({ kind: "request", requestId, request });
    });
    const code = answer.kind === "refused" ? answer.refusal.code : "ok";
    this.#parts.onEvent({
      kind: "answered",
      request: request.kind,
      code,
      durationMs: performance.now() - startedAtMs,
    });
    return answer;
  }

  /** A Postgres that is down, or between two runs, is brought up before the core looks at it. */
  async #settle(signal: AbortSignal): Promise<void> {
    const { phase } = this.#parts.supervisor;
    const down = phase === "stopped" || phase === "crashed" || phase === "failed" || phase === "stopping";
    if (!down || this.#parts.memory.current.operatorStopped || this.#parts.shutdown.aborted) {
      return;
    }
    const gaveUp = new Promise<void>((resolve) => {
      if (signal.aborted) {
        resolve();
      } else {
        signal.addEventListener("abort", () => resolve(), { once: true });
      }
    });
    await Promise.race([this.#parts.supervisor.start().catch(() => undefined), gaveUp]);
  }

  close(): void {
    this.#closed = true;
  }

  step(event: NodeEvent): void {
    if (this.#closed) {
      return;
    }
    const durable = this.#state.durable;
    const { state, effects } = stepNode(this.#state, event);
    this.#state = state;
    for (const effect of effects) {
      this.#perform(effect);
    }
    if (state.durable !== durable) {
      this.#parts.logger.info(
        { term: state.durable?.term, coordinator: state.durable?.coordinator },
        "promised",
      );
      this.#parts.promised();
    }
  }

  attached(connection: ControlConnection, status: ControlStatus): void {
    // The fence is the first command on this connection, so it comes before all other requests. Its answer may take
    // long, because it names the end of the log, which recovery must find first. No request waits for it.
    this.#attaching = connection;
    const { fenceTerm, state, term } = status;
    this.step({ kind: "attached", fenceTerm, state, term });
    this.#attaching = null;
  }

  takeEra(era: Era | undefined): void {
    if (era !== undefined) {
      this.step({ kind: "era", era });
    }
  }

  #perform(effect: NodeEffect): void {
    switch (effect.kind) {
      case "persist":
        this.#persist(effect.requestId, effect.promise);
        break;
      case "control":
        this.#command(effect.requestId, effect.command);
        break;
      case "restartFenced":
        this.#prepare(effect.requestId, () => this.#restartFenced(effect.requestId));
        break;
      case "clone":
        this.#prepare(effect.requestId, () => this.#cloneFrom(effect.requestId));
        break;
      case "admit":
        this.#admit(effect.incarnation);
        break;
      case "putAside":
        void this.#parts.putAside(effect.era);
        break;
      case "reply":
        this.#reply(effect.requestId, effect.answer);
        break;
      default:
        assertNever(effect);
    }
  }

  #persist(requestId: string, promise: Promised): void {
    const persist = async (): Promise<void> => {
      await this.#parts.promises.save(promise);
      // Postgres may have died while the promise was written.
      await this.#settle(this.#pending.get(requestId)?.signal ?? this.#parts.shutdown);
    };
    persist().then(
      () => this.step({ kind: "persisted", requestId, ok: true, promise }),
      (error: unknown) => {
        this.#parts.logger.error(
          { err: error },
          "could not write the promise: this node obeys it, and tries to write it again soon",
        );
        this.step({ kind: "persisted", requestId, ok: false, message: messageOf(error) });
        this.#rewriteSoon();
      },
    );
  }

  /** There is only one retry, however many requests have failed. */
  #rewriteSoon(): void {
    clearTimeout(this.#rewrite);
    this.#rewrite = setTimeout(() => this.step({ kind: "rewrite" }), rewriteAfterMs).unref();
  }

  #admit(incarnation: string): void {
    const isThere = (): boolean => incarnation === this.#state.incarnation;
    // This waits for its turn in the supervisor, so that it never writes to data that has replaced this incarnation.
    const write = async (): Promise<boolean> => {
      if (!isThere()) {
        return false;
      }
      await this.#parts.lives.admit(incarnation);
      return true;
    };
    this.#parts.supervisor.exclusively(write).then(
      (written) => {
        if (!written) {
          return;
        }
        this.#parts.logger.info({ incarnation }, "this life of the node counts from now on");
        this.step({ kind: "admitted", incarnation });
      },
      (error: unknown) => {
        this.#parts.logger.error({ err: error }, "could not write that this life counts: trying again soon");
        const again = (): void => {
          if (isThere() && !this.#state.admitted) {
            this.#admit(incarnation);
          }
        };
        setTimeout(again, rewriteAfterMs).unref();
      },
    );
  }

  #tellLeader(pending: Pending | undefined): void {
    if (pending?.request.kind === "follow" && pending.peer !== undefined) {
      this.#parts.onEvent({ kind: "follows", leader: pending.peer });
    }
  }

  #prepare(requestId: string, prepare: () => Promise<void>): void {
    this.#tellLeader(this.#pending.get(requestId));
    prepare().then(
      () => this.step({ kind: "prepared", requestId, ok: true }),
      (error: unknown) => {
        this.#parts.logger.warn({ err: error }, "could not prepare Postgres to follow");
        this.step({ kind: "prepared", requestId, ok: false, message: messageOf(error) });
      },
    );
  }

  /** Several coordinators may ask at once: one restart is enough. */
  async #restartFenced(requestId: string): Promise<void> {
    await this.#parts.supervisor.restart("immediate", this.#pendingOf(requestId)?.sentInRun);
  }

  async #cloneFrom(requestId: string): Promise<void> {
    const pending = this.#pending.get(requestId);
    assert(pending?.request.kind === "follow" && pending.peer !== undefined, "only a follow clones");
    pending.onCloning?.();
    await this.#parts.copy(pending.request.leader, pending.peer);
    if (this.#parts.memory.current.operatorStopped) {
      throw new Error("the node was stopped at the end of its copy");
    }
    await this.#parts.supervisor.start();
  }

  #reply(requestId: string, answer: NodeAnswer): void {
    const pending = this.#pending.get(requestId);
    if (pending === undefined) {
      return;
    }
    this.#pending.delete(requestId);
    const { request } = pending;
    const fields = { request: request.kind, term: request.term };
    if (answer.kind === "refused") {
      const { code, message, controlCode } = answer.refusal;
      this.#parts.logger.info({ ...fields, code: controlCode ?? code }, `refused: ${message}`);
    } else {
      this.#parts.logger.info(fields, request.kind === "recruit" ? "recruited" : `${request.kind}: done`);
    }
    pending.resolve(answer);
  }

  /** The core's own requests have no entry yet. They get one here, which follows the same leader as before. */
  #pendingOf(requestId: string): Pending | undefined {
    const pending = this.#pending.get(requestId);
    const { follow } = this.#parts.memory.current;
    if (pending !== undefined || !isOwnRequest(requestId) || follow === null) {
      return pending;
    }
    const request = { kind: "follow", coordinator: coordinatorId("own"), ...follow } as const;
    const own: Pending = {
      request,
      signal: this.#parts.shutdown,
      timeoutMs: followTimeoutMs,
      peer: follow,
      resolve: () => undefined,
    };
    this.#pending.set(requestId, own);
    this.#parts.logger.info({ term: follow.term, leader: follow.leader }, "following again");
    return own;
  }

  #command(requestId: string, command: CoreCommand): void {
    const work =
      requestId === attachRequestId ? this.#ownFence(command) : this.#commandFor(requestId, command);
    void work
      .catch((error: unknown): CoreResult => {
        this.#parts.logger.error({ err: error }, `the control command ${command.cmd} failed`);
        return { ok: false, code: "internal", message: messageOf(error) };
      })
      .then((result) => this.step({ kind: "controlled", requestId, result }));
  }

  /**
   * While the control connection is being attached, the fence is sent before this returns, so that it is the first
   * command.
   */
  async #ownFence(command: CoreCommand): Promise<CoreResult> {
    const { supervisor, commands, shutdown } = this.#parts;
    const connection = this.#attaching ?? (await supervisor.whenAttached(shutdown));
    return connection === null
      ? { ok: false, code: "timeout", message: "the sidecar ends" }
      : commands.fenceAtAttach(connection, command);
  }

  async #commandFor(requestId: string, command: CoreCommand): Promise<CoreResult> {
    const pending = this.#pendingOf(requestId);
    assert(pending !== undefined, "a control command belongs to a request");
    const { request, peer } = pending;
    if (request.kind === "follow") {
      this.#rememberFollow(request, peer);
      this.#tellLeader(pending);
    }
    return this.#parts.commands.send(command, pending);
  }

  #rememberFollow(request: NodeRequest & { kind: "follow" }, peer: Peer | undefined): void {
    assert(peer !== undefined, "a follow says where the leader is");
    const { term: ofTerm, leader, member } = request;
    this.#parts.memory.update({ follow: { term: ofTerm, leader, member, host: peer.host, port: peer.port } });
  }
}
