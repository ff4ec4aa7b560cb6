/**
 * Sends the core's commands to Postgres over the control socket. If Postgres dies during a command that may be
 * repeated, its next run gets it again.
 */
import { assert, type Logger, peerNames } from "@quorate/common";
import type { RecordedRecovery } from "@quorate/config/cluster-record.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type {
  ControlCommand as CoreCommand,
  ControlResult as CoreResult,
  FenceReport,
} from "@quorate/consensus";
import { type Peer, replicationConninfo } from "./conninfo.ts";
import type { ControlConnection, RequestLimits } from "./control-client.ts";
import { sendCommand } from "./control-commands.ts";
import type { ControlStatus } from "./control-protocol.ts";
import { dropSlots, mustDropSlots } from "./recovery/former-slots.ts";
import type { Supervisor } from "./supervisor.ts";

type CommandSenderOptions = {
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly supervisor: Supervisor;
  /** Returns the node's present incarnation. */
  readonly life: () => string | null;
  /** Is aborted when the sidecar ends. */
  readonly shutdown: AbortSignal;
  readonly onStatus: (status: ControlStatus) => void;
  /** Returns the last recovery that the node's record has. */
  readonly recovery: () => RecordedRecovery | undefined;
  readonly logger: Logger;
};

/** Describes the request for which a command is sent. */
export type Sending = {
  readonly signal: AbortSignal;
  readonly timeoutMs: number;
  readonly peer?: Peer;
  /** The run of Postgres to which it was sent last. */
  sentInRun?: number;
};

/** The answer may take this long, because crash recovery may have much to read before it knows where the WAL ends. */
const attachFenceTimeoutMs = 3_600_000;
const tooLate: CoreResult = { ok: false, code: "timeout", message: "Postgres didn't come up in time" };
const repeatable: ReadonlySet<CoreCommand["cmd"]> = new Set(["fence", "follow"]);
const harmlessAtAttach: ReadonlySet<string> = new Set(["disconnected", "superseded", "not_consistent"]);

export class CommandSender {
  readonly #options: CommandSenderOptions;
  #scanned: { readonly run: number; readonly report: FenceReport } | undefined;

  constructor(options: CommandSenderOptions) {
    this.#options = options;
  }

  /** What the last fence of this run of Postgres has found in the log. A fence that leaves a grant reads nothing. */
  get scanned(): FenceReport | undefined {
    return this.#scanned?.run === this.#options.supervisor.run ? this.#scanned.report : undefined;
  }

  /**
   * Sends the core's own fence, which is the first command on a new connection, and is also sent when the core learns
   * of an era.
   */
  async fenceAtAttach(connection: ControlConnection, command: CoreCommand): Promise<CoreResult> {
    assert(command.cmd === "fence", "only a fence is sent while attaching");
    const limits = { timeoutMs: attachFenceTimeoutMs };
    const result = await this.#send(connection, command, undefined, limits);
    if (!result.ok && !harmlessAtAttach.has(result.code)) {
      this.#options.logger.warn({ code: result.code }, `could not fence Postgres: ${result.message}`);
    }
    return result;
  }

  async send(command: CoreCommand, sending: Sending): Promise<CoreResult> {
    const { peer, timeoutMs } = sending;
    const { config, supervisor, shutdown, recovery } = this.#options;
    const signal = AbortSignal.any([sending.signal, shutdown, AbortSignal.timeout(timeoutMs)]);
    const limits = { timeoutMs, signal };
    let result: CoreResult;
    do {
      const connection = await supervisor.whenAttached(signal);
      if (connection === null) {
        return tooLate;
      }
      sending.sentInRun = supervisor.run;
      result = await this.#send(connection, command, peer, limits);
      if (result.ok && command.cmd === "fence" && mustDropSlots(recovery(), command.term, result.report)) {
        result = (await dropSlots(connection, config, command.term, limits)) ?? result;
      }
      // If Postgres has died during the command, its next run gets the same one, provided that repeating it is
      // harmless.
    } while (!result.ok && result.code === "disconnected" && repeatable.has(command.cmd));
    return result;
  }

  async #send(
    connection: ControlConnection,
    command: CoreCommand,
    peer: Peer | undefined,
    limits: RequestLimits,
  ): Promise<CoreResult> {
    const conninfo = (member: boolean): string => this.#conninfo(peer, member);
    const { run } = this.#options.supervisor;
    const { result, status } = await sendCommand(connection, command, conninfo, limits);
    if (result.ok && result.report !== undefined && /^(fenced|starting)$/.test(status?.state ?? "")) {
      this.#scanned = { run, report: result.report };
    }
    if (status !== undefined) {
      this.#options.onStatus(status);
    }
    return result;
  }

  #conninfo(peer: Peer | undefined, member: boolean): string {
    assert(peer !== undefined, "the request says where the other node is");
    const { config, paths } = this.#options;
    return replicationConninfo(
      peer,
      {
        node: config.node.id,
        user: config.replication.user,
        passFile: paths.passFile,
        tls: config.tls === undefined ? undefined : paths.tls,
        member,
        life: this.#options.life(),
      },
      peerNames.lastOf(peer.host),
    );
  }
}
