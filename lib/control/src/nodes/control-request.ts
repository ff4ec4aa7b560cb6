/** Asks one sidecar to stop, start or empty its server. */
import { connectSidecar } from "@quorate/proto";
import { cliErrors } from "../error-codes.ts";

export async function control(address: string, action: "stop" | "start" | "clear"): Promise<void> {
  const client = connectSidecar(address);
  const reply = await client.control({ action }).finally(() => client.close());
  if (!reply.ok) {
    throw cliErrors.error("refused", reply.refusal.message);
  }
}
