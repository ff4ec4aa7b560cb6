/** A caller checks that the certificate has the address that it has called. */
import { copyFileSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { poll, run, watchTlsFiles } from "@quorate/common";
import t, { type Test } from "tap";
import {
  clientCredentials,
  connectSidecar,
  serverCredentials,
  startSidecarServer,
  type TlsFiles,
} from "../src/index.ts";

/** It is its own authority. */
async function certificateFor(test: Test, names: string): Promise<TlsFiles> {
  const dir = mkdtempSync(path.join(tmpdir(), "qtls-"));
  test.teardown(() => rmSync(dir, { recursive: true }));
  const [cert, key, config] = ["cert.pem", "key.pem", "config"].map((name) => path.join(dir, name)) as [
    string,
    string,
    string,
  ];
  writeFileSync(config, "[req]\ndistinguished_name = dn\n[dn]\n");
  const kind = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-config", config];
  const what = ["-subj", "/CN=n1", "-addext", `subjectAltName=${names}`, "-keyout", key, "-out", cert];
  await run("openssl", ["req", "-x509", ...kind, ...what], { timeoutMs: 30_000 });
  return { ca: cert, cert, key };
}

async function answers(tls: TlsFiles): Promise<boolean> {
  const refuse = async (): Promise<never> => {
    throw new Error("not asked for");
  };
  const server = await startSidecarServer(
    { host: "127.0.0.1", port: 0, onError: () => {}, credentials: serverCredentials(tls) },
    {
      recruit: refuse,
      fetch: refuse,
      elect: refuse,
      follow: refuse,
      changeRuleset: refuse,
      quiesce: refuse,
      bootstrap: refuse,
      control: refuse,
      record: async () => ({ ok: true, kept: true }),
      events: refuse,
      leaseConnections: refuse,
      getStatus: refuse,
      watch: () => undefined,
    },
  );
  const client = connectSidecar(`127.0.0.1:${server.port}`, { credentials: clientCredentials(tls) });
  const answered = await client.record({ event: "{}" }, { deadlineMs: 3_000 }).then(
    () => true,
    () => false,
  );
  client.close();
  await server.stop();
  return answered;
}

t.test("by address, and without a warning of Node's", async (test) => {
  const warnings: string[] = [];
  const note = ({ message }: Error): number => warnings.push(message);
  process.on("warning", note);
  test.teardown(() => process.off("warning", note));
  test.equal(await answers(await certificateFor(test, "IP:127.0.0.1")), true);
  test.equal(await answers(await certificateFor(test, "IP:127.0.0.2,DNS:n1")), false, "another's");
  test.same(warnings, []);
});

t.test("a key that doesn't belong to its certificate", async (test) => {
  const good = await certificateFor(test, "IP:127.0.0.1");
  const mixed = { ...good, key: (await certificateFor(test, "IP:127.0.0.1")).key };
  test.throws(
    () => watchTlsFiles(mixed, () => undefined),
    /don't belong together/,
    "stops a program's start",
  );
  const heard: string[] = [];
  const hear = (what: string) => () => void heard.push(what);
  test.teardown(watchTlsFiles(mixed, hear("changed"), hear("failed"), { atOnce: true }));
  copyFileSync(good.key, mixed.key);
  await poll(() => heard.length > 1, { what: "the next look", timeoutMs: 20_000 });
  test.same(heard, ["failed", "changed"], "in a running program, the right key is used when it comes");
});
