/**
 * The laboratory's one program outside its namespaces. It offers the API server on loopback, and tidies up at SIGTERM.
 * Processes, mounts, loop devices and networks end with the namespaces; control groups and files don't.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { descendants, freePort, sendSignal, takePidFile } from "@quorate/common";
import { makeCgroups, removeCgroups } from "./cgroups.ts";
import { forward } from "./network.ts";

const [directory = "", machineCount = ""] = process.argv.slice(2);
takePidFile(`${directory}/keeper.pid`);
const port = await forward(`${directory}/api.sock`, await freePort());
const inside = "--pdeathsig=KILL unshare --net --pid --mount-proc --kill-child tini --".split(" ");
const program = [
  process.execPath,
  `${import.meta.dirname}/hub-main.ts`,
  directory,
  String(port),
  machineCount,
];
// unshare waits for the namespace's first process, and that one for all others.
process.on("SIGTERM", () => sendSignal(descendants(hubPid)[0]?.pid ?? hubPid, "SIGKILL"));
makeCgroups(path.basename(directory));
const hub = spawn("setpriv", [...inside, ...program], { stdio: "inherit" });
const hubPid = hub.pid ?? Number.NaN;
writeFileSync(`${directory}/hub.pid`, String(hubPid));
await once(hub, "exit");
await removeCgroups(path.basename(directory));
rmSync(directory, { recursive: true, force: true });
