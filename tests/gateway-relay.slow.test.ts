// needs: postgres
/** The supervisor's gateway stays as a relay, so a gateway that is not the supervisor's child serves the cluster. */
import { execFileSync, spawn } from "node:child_process";
import { chmodSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { commandLine, livePid, poll } from "@quorate/common";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { gatewayMain } from "@quorate/control/providers/local/programs.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t from "tap";

const cluster = await TestCluster.prepare(t, { asMachines: false, nodes: 1, zones: "a", gateway: true });
await cluster.up();

t.test("quorate down ends the relay and its successor", async (t) => {
  const config = paths.gatewayConfig(cluster.dir, "g1");
  const cwd = path.dirname(config);
  const running = () => livePid(paths.gatewayPid(cluster.dir, "g1"));
  const until = (what: string, holds: () => boolean) => poll(holds, { what, timeoutMs: 60_000 });
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost";
  execFileSync("openssl", `${request} -keyout key.pem -out cert.pem`.split(" "), { cwd, stdio: "ignore" });
  const tls = { certFile: path.join(cwd, "cert.pem"), keyFile: path.join(cwd, "key.pem") };
  chmodSync(tls.keyFile, 0o644); // the gateway gives up root
  writeFileSync(config, JSON.stringify({ ...JSON.parse(readFileSync(config, "utf8")), tls }));
  const plain = running() as number;
  process.kill(plain, "SIGTERM");
  await until("a gateway with TLS", () => ![plain, undefined].includes(running()));
  const first = running() as number;
  const url = new URL(gatewayUrl(cluster.open) ?? "");
  url.searchParams.set("sslmode", "no-verify");
  const client = new pg.Client({ connectionString: url.href });
  client.on("error", () => undefined);
  await client.connect();

  const second = spawn(process.execPath, [gatewayMain, "--config", path.basename(config), "--take-over"], {
    cwd,
    stdio: "ignore",
  });
  t.teardown(() => second.kill("SIGKILL"));
  const relays = () => readFileSync(paths.gatewayLog(cluster.dir, "g1"), "utf8").includes("stays to relay");
  await until("the takeover", () => running() === second.pid && relays());
  t.equal((await client.query("select 1")).rowCount, 1);
  await quorate("down", "--dir", cluster.dir);
  t.same([commandLine(first), commandLine(second.pid as number)], ["", ""]);
});
