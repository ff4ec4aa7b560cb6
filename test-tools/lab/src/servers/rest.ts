/** A gateway that serves REST, as a process of its own, and a client for it. */
import { writeFileSync } from "node:fs";
import path from "node:path";
import { freePort } from "@quorate/common";
import { type GatewayProcess, GatewayProcesses } from "./gateway-process.ts";

type Settings = Record<string, unknown>;

export type TestRest = {
  readonly url: string;
  readonly gateway: GatewayProcess;
  readonly processes: GatewayProcesses;
  /** Writes the first configuration with these changes. */
  configure(rest: Settings, gateway?: Settings): void;
};

/** `gateway`: of gateway.json, with its `server`. `rest`: that section, with the text `jwtSecret` for its file. */
export async function startRest(
  t: { teardown(end: () => Promise<void>): void },
  gateway: Settings,
  { jwtSecret, ...rest }: Settings,
): Promise<TestRest> {
  const processes = new GatewayProcesses();
  t.teardown(() => processes.end());
  const port = rest["port"] ?? (await freePort());
  const listen = { port: await freePort() };
  if (jwtSecret !== undefined) {
    writeFileSync(path.join(processes.directory, "rest.jwt"), String(jwtSecret));
    rest["jwtSecretFile"] = "rest.jwt";
  }
  const configure: TestRest["configure"] = (changes, others) =>
    processes.configure({
      listen,
      authentication: { method: "trust" },
      ...gateway,
      rest: { ...rest, port, ...changes },
      ...others,
    });
  configure({});
  return { url: `http://127.0.0.1:${port}`, gateway: await processes.start(), processes, configure };
}

/** `line`: such as "GET /films". Bodies are JSON in both directions. */
export async function ask(url: string, line: string, body?: unknown, headers: Record<string, string> = {}) {
  const [method = "", target] = line.split(" ");
  const response = await fetch(url + target, {
    method,
    headers: { "content-type": "application/json", ...headers },
    body: body === undefined ? null : JSON.stringify(body),
  });
  return {
    status: response.status,
    headers: response.headers,
    body: JSON.parse((await response.text()) || "null"),
  };
}
