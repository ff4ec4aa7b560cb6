/** The refusal of a planned change that would lose something. Its job is cancelled, and hasn't failed. */
import { cliErrors } from "../error-codes.ts";

export function lossNotAccepted(losses: readonly string[], remedy: string): Error {
  const message = `${losses.join("; ")}. Nothing was changed. ${remedy}, or accept the loss with --accept-loss`;
  return cliErrors.error("loss_not_accepted", message, { details: { isDeclined: true } });
}
