/** What the parts of a simulated Postgres share: the state that its control socket shows, and how it refuses a command. */

import type { ExtensionState } from "@quorate/consensus";
import type { PostgresHost } from "../postgres-types.ts";

export class Server {
  readonly host: PostgresHost;
  state: ExtensionState = "starting";
  inRecovery = true;

  constructor(host: PostgresHost) {
    this.host = host;
  }

  refuse(requestId: string, code: string): void {
    this.host.respond(requestId, {
      ok: false,
      code,
      message: `${this.host.id}: ${code} in state ${this.state}`,
    });
  }
}
