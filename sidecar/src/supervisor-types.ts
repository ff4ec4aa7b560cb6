/** What a Supervisor is given, and what it tells. */
import type { Logger } from "@quorate/common";
import type { ControlConnection } from "./control-client.ts";
import type { ControlStatus } from "./control-protocol.ts";
import type { StartOptions } from "./postgres-process.ts";

export type SupervisorHandlers = {
  /** The phase or the last exit changed; called synchronously, before anything else happens. */
  readonly changed: () => void;
  /** The control socket answers. What is sent here is sent before anything else. */
  readonly attached: (connection: ControlConnection, status: ControlStatus) => void;
  readonly status: (status: ControlStatus) => void;
  /** Postgres ended without having been asked to. */
  readonly crashed: (reason: string) => void;
};

export type SupervisorOptions = {
  readonly startOptions: Omit<StartOptions, "onExit">;
  /** Writes the configuration before each start. */
  readonly configure: () => Promise<void>;
  readonly hasData: () => boolean;
  /** No Postgres may start now. */
  readonly isHeld?: () => boolean;
  /** It led, and its followers can go on without it. */
  readonly hasSuccessor?: () => boolean;
  readonly stopTimeoutMs: number;
  readonly watchIntervalMs: number;
  readonly logger: Logger;
  readonly handlers: SupervisorHandlers;
};
