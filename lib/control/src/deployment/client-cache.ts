/** A command that waits asks the same nodes again and again. A TLS handshake costs both sides more than the question. */
import { connectSidecar, type NodeStatus, RpcError, type SidecarClient } from "@quorate/proto";

const keepMs = 2_000;

type Kept = { readonly client: SidecarClient; readonly timer: NodeJS.Timeout };

/** Only clients that have just answered, and that nobody is using. */
const kept = new Map<string, Kept>();

function take(address: string): SidecarClient | undefined {
  const found = kept.get(address);
  kept.delete(address);
  clearTimeout(found?.timer);
  return found?.client;
}

function keep(address: string, client: SidecarClient): void {
  take(address)?.close();
  kept.set(address, { client, timer: setTimeout(() => take(address)?.close(), keepMs).unref() });
}

export async function askStatus(address: string, deadlineMs: number): Promise<NodeStatus> {
  const old = take(address);
  const client = old ?? connectSidecar(address);
  try {
    const status = await client.getStatus({ deadlineMs });
    keep(address, client);
    return status;
  } catch (error) {
    client.close();
    // Another sidecar may listen there by now. A timeout has used up the caller's time.
    if (old !== undefined && error instanceof RpcError && error.failure !== "timeout") {
      return askStatus(address, deadlineMs);
    }
    throw error;
  }
}
