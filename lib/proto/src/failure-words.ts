/** Why a call has failed, for people. gRPC's own texts describe its workings: pickers, filters and resolution notes. Pure. */
import type { Condition } from "@quorate/common";

const causes: Readonly<Record<string, string>> = {
  ECONNREFUSED: "the connection is refused",
  EHOSTUNREACH: "there is no route to the host",
  ENETUNREACH: "the network is unreachable",
  ETIMEDOUT: "the host doesn't answer",
  ECONNRESET: "the connection was reset",
};

/** The trailer in which a sidecar names the condition of a call that it refuses. */
export const conditionHeader = "quorate-condition";

/** gRPC tells these cases apart only in its texts. */
export function transportCondition(details: string): Condition | undefined {
  if (details.startsWith("Deadline exceeded")) {
    return "timed_out";
  }
  if (details.startsWith("Name resolution failed")) {
    return "unreachable";
  }
  if (!details.startsWith("No connection established")) {
    return undefined;
  }
  return /ECONNREFUSED|EHOSTUNREACH|ENETUNREACH|ETIMEDOUT/.test(details) ? "unreachable" : "connect_failed";
}

/** What a sidecar itself has said stays as it is. */
export function inPlainWords(details: string): string {
  const late = /^Deadline exceeded(?: after ([\d.]+)s)?/.exec(details);
  if (late !== null) {
    const isConnected = !/waiting for (LB pick|name resolution|metadata filters)/i.test(details);
    const time = late[1] === undefined ? "the time limit" : `${Number(Number(late[1]).toFixed(1))} s`;
    return `no ${isConnected ? "answer" : "connection"} within ${time}`;
  }
  if (details.startsWith("Name resolution failed")) {
    return "can't connect: the host's name can't be resolved";
  }
  if (details.startsWith("No connection established")) {
    const [said = ""] = details.split(". Resolution note");
    const last = (said.split("Last error: ")[1] ?? "").replace(/^Error: /, "").trim();
    const errno = Object.keys(causes).find((each) => last.includes(each));
    const cause =
      errno === undefined ? last.replace(/ \(\d{4}-[\d:.TZ-]+\)$/, "") : `${causes[errno]} (${errno})`;
    return /^(null|Failed to connect|)$/.test(cause) ? "can't connect" : `can't connect: ${cause}`;
  }
  return /^(Connection dropped|Received RST_STREAM|No status information received)/.test(details)
    ? "the connection broke"
    : details;
}
