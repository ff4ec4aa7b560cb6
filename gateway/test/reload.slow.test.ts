// needs: postgres
/** RELOAD says on the console what came of it, and --check says it before. */
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { createLogger } from "@quorate/common";
import pg from "pg";
import t from "tap";
import { parseConfig } from "../src/config/config.ts";
import { startGateway } from "../src/start.ts";

const main = fileURLToPath(new URL("../src/main.ts", import.meta.url));
const directory = mkdtempSync(path.join(tmpdir(), "gateway-reload-"));
t.teardown(() => rmSync(directory, { recursive: true }));

/** No server is needed for the console. */
const plain = {
  listen: { port: 0 },
  server: { host: "127.0.0.1", port: 1 },
  authentication: { method: "trust" },
  pool: { waitMs: 1_000 },
};

for (const workers of [1, 2]) {
  t.test(`${workers} workers: RELOAD`, async (t) => {
    const start = { ...plain, workers };
    let file: object = start;
    let stop = (): void => undefined;
    const stopped = new Promise<void>((resolve) => {
      stop = () => void gateway.drain().then(resolve);
    });
    const gateway = await startGateway({
      config: parseConfig(file),
      log: createLogger({ name: "gateway", level: "silent" }),
      readConfig: () => parseConfig(file, directory),
      shutdown: () => stop(),
    });
    t.teardown(() => gateway.close());
    const operator = new pg.Client({
      host: "127.0.0.1",
      port: gateway.port,
      user: "postgres",
      database: "quorate",
    });
    operator.on("error", () => {}); // SHUTDOWN ends its connection
    await operator.connect();
    const notices: string[] = [];
    operator.on("notice", ({ message }) => notices.push(message ?? ""));
    const shown = async (key: string) =>
      (await operator.query("show config")).rows.find((row) => row.key === key)?.value;

    file = { ...start, pool: { waitMs: 2_000 } };
    await operator.query("reload");
    t.equal(await shown("pool.waitMs"), "2000");
    t.same(notices, []);

    for (const [wrong, error] of [
      [{ ...start, pool: { waitMs: "soon" } }, /pool\.waitMs/],
      [{ ...start, tls: { certFile: "none.pem", keyFile: "none.pem" } }, /tls\.certFile.*none\.pem/],
    ] as const) {
      file = wrong;
      await t.rejects(operator.query("reload"), { code: "F0000", message: error, hint: /old configuration/ });
      t.equal(await shown("pool.waitMs"), "2000", "the old one stays");
    }

    file = { ...start, listen: { port: 1234 }, workers: 3, pool: { waitMs: 3_000 } };
    await operator.query("reload");
    t.match(notices, [/restart of the gateway: listen, workers\./]);
    t.equal(await shown("listen.port"), "0", "SHOW CONFIG shows what is in force");
    t.equal(await shown("pool.waitMs"), "3000", "all else counts at once");

    t.equal((await operator.query("shutdown")).command, "SHUTDOWN", "its console gets an answer first");
    await stopped;
    await operator.end();
  });
}

t.test("--check", (t) => {
  const check = (config: object) => {
    const file = path.join(directory, "gateway.json");
    writeFileSync(file, JSON.stringify(config));
    const { status, stdout, stderr } = spawnSync(process.execPath, [main, "--config", file, "--check"], {
      encoding: "utf8",
    });
    return { status, said: stdout + stderr };
  };
  t.match(check(plain), { status: 0, said: /can be used/ });
  t.match(check({ ...plain, pol: {} }), { status: 2, said: /"pol"/ });
  const { authentication } = plain;
  t.match(check({ ...plain, authentication: { ...authentication, passwordFile: "none" } }), {
    status: 2,
    said: /authentication\.passwordFile.*none/,
  });
  t.end();
});
