// needs: postgres
/** TLS towards a server; the server is another gateway here. */
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { createSecureContext, type SecureContext } from "node:tls";
import { createLogger, makePostgresTempDirectory, poll, runAsPostgres } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { startup } from "@quorate/wire/build.ts";
import type pg from "pg";
import t from "tap";
import { parseConfig } from "../src/config/config.ts";
import { startGateway, startSingle } from "../src/start.ts";
import { NetTransport } from "../src/transport/net-transport.ts";
import { startTestGateway } from "./lib/gateway.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
const directory = mkdtempSync(path.join(tmpdir(), "gateway-server-tls-"));
t.teardown(() => rmSync(directory, { recursive: true }));
const certFile = path.join(directory, "cert.pem");
const keyFile = path.join(directory, "key.pem");
const request =
  "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=localhost -addext subjectAltName=DNS:db.example,IP:127.0.0.1";
execFileSync("openssl", [...request.split(" "), "-keyout", keyFile, "-out", certFile], { stdio: "ignore" });
const trusting = createSecureContext({ ca: readFileSync(certFile) });
const server = { host: "127.0.0.1", port: postgres.port };

/** What comes of connecting and sending a startup packet. */
function attempt(port: number, context: SecureContext, servername?: string): Promise<string> {
  return new Promise((resolve) => {
    const transport = new NetTransport((error) => resolve(String(error)));
    const hello = startup([["user", "postgres"]]);
    const link = transport.connect(
      {
        host: "127.0.0.1",
        port,
        timeoutMs: 30_000,
        tls: { context, ...(servername === undefined ? {} : { servername }) },
      },
      {
        connected: () => link.send(hello, 0, hello.length),
        data(bytes, start) {
          link.close();
          resolve(String.fromCharCode(bytes[start] as number));
        },
        drained() {},
        closed: resolve,
      },
    );
  });
}

t.test("with a certificate that is trusted, and only so", async (t) => {
  const secure = await startTestGateway(server, { tls: { certFile, keyFile } });
  t.equal(await attempt(secure.port, trusting), "R", "by its address");
  t.equal(await attempt(secure.port, trusting, "db.example"), "R", "by its name");
  t.match(await attempt(secure.port, trusting, "other.example"), /altnames/);
  t.match(await attempt(secure.port, createSecureContext()), /self-signed/);
  await secure.close();
  const plain = await startTestGateway(server);
  t.match(await attempt(plain.port, trusting), /doesn't speak TLS/);
  await plain.close();
});

t.test("a certificate that was read again and hasn't changed is the same", async (t) => {
  const config = parseConfig({ server, listen: { port: 0 }, transport: "net", tls: { certFile, keyFile } });
  const log = createLogger({ name: "gateway", level: "warn" });
  const gateway = await startSingle({ config, log, readConfig: () => config });
  t.teardown(() => gateway.close());
  const { tls } = gateway.worker.options;
  const before = tls();
  gateway.reload();
  t.equal(tls(), before, "transports keep what they make of each for good");
  execFileSync("openssl", [...request.split(" "), "-keyout", keyFile, "-out", certFile], { stdio: "ignore" });
  gateway.reload();
  t.not(tls(), before, "a new one counts");
});

t.test("a new certificate counts for all workers or for none", async (t) => {
  const [own, key] = [path.join(directory, "own.pem"), path.join(directory, "own-key.pem")];
  const make = () => {
    execFileSync("openssl", [...request.split(" "), "-keyout", key, "-out", own], { stdio: "ignore" });
    return { context: createSecureContext({ ca: readFileSync(own) }), key: readFileSync(key) };
  };
  const old = make();
  const config = parseConfig({
    server,
    listen: { port: 0 },
    workers: 2,
    authentication: { method: "trust" },
    tls: { certFile: own, keyFile: key },
  });
  const log = createLogger({ name: "gateway", level: "silent" });
  const gateway = await startGateway({ config, log, readConfig: () => config });
  t.teardown(() => gateway.close());
  /** 16 connections: the kernel gives each worker some. */
  const all = async (context: SecureContext) =>
    new Set(await Promise.all(Array.from({ length: 16 }, () => attempt(gateway.port, context))));
  t.same(await all(old.context), new Set(["R"]));

  const renewed = make();
  writeFileSync(key, old.key);
  gateway.reload();
  t.same(await all(old.context), new Set(["R"]), "its key is still missing");

  writeFileSync(key, renewed.key);
  gateway.reload();
  rmSync(own);
  rmSync(key);
  const both = async () => {
    const seen = await all(renewed.context);
    return seen.size === 1 && seen.has("R");
  };
  t.ok(await poll(both, { what: "the new certificate in both", timeoutMs: 20_000 }), "files are read once");
});

t.test("the gateway's certificate is its own: a server sees none on connections for clients", async (t) => {
  const own = await makePostgresTempDirectory("gateway-tls-");
  t.teardown(() => rm(own, { recursive: true, force: true }));
  const [cert, key] = [path.join(own, "cert.pem"), path.join(own, "key.pem")];
  await runAsPostgres("openssl", [...request.split(" "), "-keyout", key, "-out", cert], {
    timeoutMs: 20_000,
  });
  const secure = await startPostgres({
    ssl: "on",
    ssl_cert_file: `'${cert}'`,
    ssl_key_file: `'${key}'`,
    ssl_ca_file: `'${cert}'`,
  });
  t.teardown(() => secure.stop());
  const gateway = await startTestGateway(
    { host: "127.0.0.1", port: secure.port },
    { sidecarTls: { ca: cert, cert, key } },
  );
  t.teardown(() => gateway.close());
  const shown = "select ssl, client_dn from pg_stat_ssl where pid = pg_backend_pid()";
  for (const kind of [{}, { replication: "database" } as pg.ClientConfig]) {
    const client = await gateway.client(kind);
    t.same((await client.query(shown)).rows, [{ ssl: true, client_dn: null }]);
    await client.end();
  }
});
