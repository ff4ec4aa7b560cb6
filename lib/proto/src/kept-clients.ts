/** A program that waits asks the same nodes again and again. A TLS handshake costs both sides more than the question. */
import { connectSidecar, RpcError } from "./client.ts";
import { connectManagement, type ReplyOf, type RequestOf } from "./management.ts";
import type { NodeStatus } from "./types.ts";

/** Longer than the pause between two polls of the growth controller. */
const keepMs = 6_000;

class KeptClients<Client extends { close(): void }> {
  readonly #connect: (address: string) => Client;
  /** Only clients that have just answered, and that nobody is using. */
  readonly #kept = new Map<string, { readonly client: Client; readonly timer: NodeJS.Timeout }>();

  constructor(connect: (address: string) => Client) {
    this.#connect = connect;
  }

  #take(address: string): Client | undefined {
    const found = this.#kept.get(address);
    this.#kept.delete(address);
    clearTimeout(found?.timer);
    return found?.client;
  }

  async ask<Answer>(address: string, question: (client: Client) => Promise<Answer>): Promise<Answer> {
    const old = this.#take(address);
    const client = old ?? this.#connect(address);
    try {
      const answer = await question(client);
      this.#take(address)?.close();
      this.#kept.set(address, {
        client,
        timer: setTimeout(() => this.#take(address)?.close(), keepMs).unref(),
      });
      return answer;
    } catch (error) {
      client.close();
      // Another sidecar may listen there by now. A timeout has used up the caller's time.
      if (old !== undefined && error instanceof RpcError && error.failure !== "timeout") {
        return this.ask(address, question);
      }
      throw error;
    }
  }
}

const sidecars = new KeptClients(connectSidecar);
const managements = new KeptClients(connectManagement);

export const askStatus = (address: string, deadlineMs: number): Promise<NodeStatus> =>
  sidecars.ask(address, (client) => client.getStatus({ deadlineMs }));

/** These do no harm if they arrive twice. */
type Repeatable = "describe" | "lacksSlot" | "record" | "reportGrowth";

/** Like `manage`, but the next call may use the same connection. */
export function manageOften<Name extends Repeatable>(
  address: string,
  operation: Name,
  request: RequestOf<Name>,
  timeoutMs = 60_000,
): Promise<ReplyOf<Name>> {
  return managements.ask(address, (client) => client.perform(operation, request, timeoutMs));
}
