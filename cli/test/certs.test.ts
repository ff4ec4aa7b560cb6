/** The names in a gateway's certificate, without a running cluster. */
import { X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { certsInit, certsRenew } from "@quorate/control/providers/local/certs.ts";
import { openCluster, paths, writeCluster, writeJson } from "@quorate/control/providers/local/files.ts";
import { planCluster } from "@quorate/control/providers/local/plan.ts";
import t from "tap";
import { buildProgram } from "../src/program.ts";

t.test("certificates have the names by which clients reach the gateway", async (test) => {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-certs-"));
  test.teardown(() => rmSync(dir, { recursive: true }));
  writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin", nodes: 1 }));
  const certificate = (owner: string): X509Certificate =>
    new X509Certificate(readFileSync(path.join(owner, "tls", "cert.pem")));
  const namesOf = (owner: string): string => certificate(owner).subjectAltName ?? "";
  const gateway = paths.gateway(dir, "g1");
  await certsInit(dir, { gatewayNames: ["db.example.com", "10.0.1.5", "127.0.0.1"] });
  const wished = "DNS:g1, IP Address:127.0.0.1, DNS:db.example.com, IP Address:10.0.1.5";
  test.equal(namesOf(gateway), wished);
  test.equal(namesOf(paths.node(dir, "n1")), "DNS:n1, IP Address:127.0.0.1", "only the gateway's");
  const before = certificate(gateway).serialNumber;
  await certsRenew(dir);
  test.not(certificate(gateway).serialNumber, before);
  test.equal(namesOf(gateway), wished, "a renewed one has the same names");
  await certsRenew(dir, { gatewayNames: ["other.example.com"] });
  test.equal(namesOf(gateway), "DNS:g1, IP Address:127.0.0.1, DNS:other.example.com", "or others");
  test.same(openCluster(dir).file.gateways[0]?.names, ["other.example.com"]);
});

for (const [what, host, gatewayNames, required] of [
  ["listens for other machines", "0.0.0.0", [], true],
  ["gets a name for other machines", "127.0.0.1", ["db.example.com"], true],
  ["is only for this machine", "127.0.0.1", ["localhost"], false],
] as const) {
  t.test(`a gateway that ${what}: tls.required is ${required}`, async (test) => {
    const dir = mkdtempSync(path.join(tmpdir(), "quorate-certs-"));
    test.teardown(() => rmSync(dir, { recursive: true }));
    writeCluster(dir, planCluster({ cluster: "main", binDir: "/bin", nodes: 1 }));
    const file = paths.gatewayConfig(dir, "g1");
    const read = () => JSON.parse(readFileSync(file, "utf8"));
    writeJson(file, { ...read(), listen: { host } });
    await certsInit(dir, { gatewayNames: [...gatewayNames] });
    test.equal(read().tls.required, required);
  });
}

t.test("what isn't a name is refused before anything is made", async (test) => {
  const program = buildProgram(() => undefined);
  const certs = program.commands.find((each) => each.name() === "certs");
  const init = certs?.commands.find((each) => each.name() === "init");
  init?.exitOverride().configureOutput({ writeErr: () => undefined });
  for (const wrong of ["a,,b", "db example", "x\nDNS:y", "-a"]) {
    await test.rejects(
      program.parseAsync(["certs", "init", "--gateway-names", wrong], { from: "user" }),
      /Write names/,
    );
  }
});
