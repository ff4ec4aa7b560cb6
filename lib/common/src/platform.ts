/** Commands that only call a cluster run anywhere. These checks stop the others before they have changed anything. */
import { readFileSync } from "node:fs";
import { commonErrors } from "./error-codes.ts";

/** Whether this is the npm package quorate-client, which has no servers. */
function isClient(): boolean {
  const file = new URL("../../../package.json", import.meta.url);
  return (JSON.parse(readFileSync(file, "utf8")) as { name?: string }).name === "quorate-client";
}

/** Whether this installation can build and run PostgreSQL on this machine. */
export const canRunServers = (): boolean => process.platform === "linux" && !isClient();

/** `what` is the subject of the error's sentence. */
export function needLinux(what: string): void {
  if (process.platform !== "linux") {
    const system = process.platform === "darwin" ? "macOS" : process.platform;
    throw commonErrors.error(
      "not_on_this_machine",
      `${what} needs Linux, and this is ${system}. Run the command on a Linux machine that has Quorate.`,
    );
  }
}

export function needServers(what: string): void {
  needLinux(what);
  if (isClient()) {
    throw commonErrors.error(
      "not_on_this_machine",
      `${what} needs the server programs, which the package quorate-client lacks. Run the command on a machine that has the package quorate.`,
    );
  }
}
