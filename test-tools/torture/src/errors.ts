/** Pure: which errors a client must reckon with while faults happen (docs/connect.md, "Which errors to retry"). */

/** Class 08 is about connections, and 57P about servers that stop or start. */
const ofFaults = /^(08...|57P0[123]|40001|QR003)$/;
/** The server has stopped leading, or its disk is full. */
const ofRefusedWrites = /^(25006|53100)$/;
const ofSockets = /^E(CONNREFUSED|CONNRESET|PIPE|TIMEDOUT|HOSTUNREACH)$/;
/** The driver gives these no code. */
const ofDriver = /^(Connection terminated|timeout expired|Query read timeout|Client .* not queryable)/;

export const codeOf = (error: unknown): string => String((error as { code?: unknown } | null)?.code ?? "");

/** `also`: the SQLSTATEs that this client's statements may get without any fault. */
export function isExpected(error: unknown, also: readonly string[] = []): boolean {
  const code = codeOf(error);
  if (code === "") {
    return error instanceof Error && ofDriver.test(error.message);
  }
  return also.includes(code) || [ofFaults, ofRefusedWrites, ofSockets].some((each) => each.test(code));
}
