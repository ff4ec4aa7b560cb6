// needs: postgres
/** Both transports accept and refuse the same servers, and send nothing to one that they refuse. */
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import * as net from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import * as tls from "node:tls";
import { clientContext } from "@quorate/wire/secure-context.ts";
import t, { type Test } from "tap";
import { buildNative } from "../src/transport/native-build.ts";
import { NativeTransport } from "../src/transport/native-transport.ts";
import { NetTransport } from "../src/transport/net-transport.ts";
import type { ConnectOptions, Transport } from "../src/transport/transport.ts";

const directory = mkdtempSync(path.join(tmpdir(), "server-certificates-"));
t.teardown(() => rmSync(directory, { recursive: true }));
const openssl = (line: string) =>
  execFileSync("openssl", line.split(" "), { cwd: directory, stdio: "ignore" });
const read = (name: string) => readFileSync(path.join(directory, name), "utf8");

function issue(name: string, issuer: string | undefined, extensions: string, days = 2) {
  const request = `req -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=${name} -keyout ${name}.key`;
  openssl(`${request} -out ${name}.csr`);
  writeFileSync(path.join(directory, `${name}.ext`), extensions);
  const signer = issuer === undefined ? `-key ${name}.key` : `-CA ${issuer}.pem -CAkey ${issuer}.key`;
  openssl(`x509 -req -in ${name}.csr ${signer} -days ${days} -extfile ${name}.ext -out ${name}.pem`);
  return { cert: read(`${name}.pem`), key: read(`${name}.key`) };
}

const isAuthority = "basicConstraints=critical,CA:true";
const names = "subjectAltName=DNS:localhost,DNS:*.db.example,IP:127.0.0.1";
const root = issue("root", undefined, isAuthority);
const otherRoot = issue("other", undefined, isAuthority);
const middle = issue("middle", "root", isAuthority);
const good = issue("good", "root", names);
const below = issue("below", "middle", names);
const trusting = { context: clientContext(root.cert) };

type Behaviour = { certificate?: tls.SecureContextOptions; answer?: string };

/** Answers the request for TLS, and echoes. */
async function startServer(test: Test, { certificate = good, answer = "S" }: Behaviour) {
  const seen = { bytes: 0, serverName: undefined as unknown };
  const secureContext = tls.createSecureContext(certificate);
  const server = net.createServer((plain) => {
    test.teardown(() => void plain.destroy());
    plain.on("error", () => {});
    plain.once("data", () => {
      plain.write(answer);
      if (answer === "S") {
        const secure = new tls.TLSSocket(plain, { isServer: true, secureContext }).on("error", () => {});
        secure.on("data", (part) => {
          seen.bytes += part.length;
          seen.serverName = secure.servername;
          secure.write(part);
        });
      }
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  test.teardown(() => void server.close());
  return { seen, port: (server.address() as net.AddressInfo).port };
}

/** "echoed", or why the link has ended. Each piece is sent when the one before has come back. */
function talk(transport: Transport, options: ConnectOptions, pieces: Buffer[]): Promise<string> {
  return new Promise((resolve) => {
    const [left, heard] = [[...pieces], [] as Buffer[]];
    let missing = 0;
    const next = () => {
      const piece = left.shift();
      if (piece === undefined) {
        resolve(Buffer.concat(heard).equals(Buffer.concat(pieces)) ? "echoed" : "changed");
        link.close();
      } else {
        missing = piece.length;
        link.send(piece, 0, piece.length);
      }
    };
    const link = transport.connect(options, {
      connected: next,
      data(bytes, start, end) {
        heard.push(Buffer.from(bytes.subarray(start, end)));
        missing -= end - start;
        if (missing === 0) {
          next();
        }
      },
      drained() {},
      closed: resolve,
    });
  });
}

const hello = [Buffer.from("hello")];
const stranger = { certificate: issue("stranger", "other", names) };
const elsewhere = { certificate: issue("elsewhere", "root", "subjectAltName=DNS:elsewhere.example") };
const cases: [string, Behaviour, Partial<ConnectOptions>, RegExp][] = [
  ["by its address", {}, {}, /^echoed$/],
  ["by a name, of which only one address listens", {}, { host: "localhost" }, /^echoed$/],
  ["by a wildcard", {}, { tls: { ...trusting, servername: "a.db.example" } }, /^echoed$/],
  ["a wildcard covers one label", {}, { tls: { ...trusting, servername: "a.b.db.example" } }, /altnames/],
  ["TLS 1.2", { certificate: { ...good, maxVersion: "TLSv1.2" } }, {}, /^echoed$/],
  ["a chain", { certificate: { ...below, cert: below.cert + middle.cert } }, {}, /^echoed$/],
  ["a chain with a gap", { certificate: below }, {}, /unable to (get|verify)/],
  [
    "an intermediate is no root",
    { certificate: below },
    { tls: { context: clientContext(middle.cert) } },
    /issuer/,
  ],
  [
    "the second of two roots",
    {},
    { tls: { context: clientContext(otherRoot.cert + root.cert) } },
    /^echoed$/,
  ],
  ["another authority", stranger, {}, /unable to (get|verify)/],
  ["the default authorities", {}, { tls: { context: clientContext() } }, /unable to (get|verify)/],
  ["another host's certificate", elsewhere, {}, /altnames/],
  ["an expired one", { certificate: issue("expired", "root", names, -1) }, {}, /expired/],
  [
    "a client's",
    { certificate: issue("client", "root", `${names}\nextendedKeyUsage=clientAuth`) },
    {},
    /purpose/,
  ],
  ["only the authority is checked", elsewhere, { tls: { ...trusting, checks: "authority" } }, /^echoed$/],
  ["which must be right", stranger, { tls: { ...trusting, checks: "authority" } }, /unable to (get|verify)/],
  ["nothing is checked", stranger, { tls: { ...trusting, checks: "nothing" } }, /^echoed$/],
  ["a server without TLS", { answer: "N" }, {}, /doesn't speak TLS/],
  ["plain bytes behind the answer", { answer: "SR" }, {}, /doesn't speak TLS/],
  ["a server that never answers", { answer: "" }, { timeoutMs: 50 }, /no connection to .* after 50 ms/],
];

const onBug = (error: unknown) => t.error(error);
const build = buildNative();
if (!("file" in build)) {
  throw new Error(build.reason);
}
const transports = { node: new NetTransport(onBug), native: NativeTransport.get(build.file, onBug) };

for (const [name, transport] of Object.entries(transports)) {
  const usual = { host: "127.0.0.1", timeoutMs: 60_000, tls: trusting };
  t.test(`${name}: certificates`, async (test) => {
    for (const [what, behaviour, options, expected] of cases) {
      const { seen, port } = await startServer(test, behaviour);
      const outcome = await talk(transport, { ...usual, port, ...options }, hello);
      test.match(outcome, expected, what);
      test.equal(seen.bytes, outcome === "echoed" ? 5 : 0, "only an accepted server gets anything");
    }
  });

  t.test(`${name}: many small pieces, then large ones`, async (test) => {
    const { seen, port } = await startServer(test, {});
    const sizes = [...Array.from({ length: 50 }, () => 20), 3_000_000, 20, 16_384, 16_385];
    const pieces = sizes.map((size) => randomBytes(size));
    test.equal(await talk(transport, { ...usual, host: "localhost", port }, pieces), "echoed");
    test.equal(seen.serverName, "localhost", "the name is sent by SNI");
    const carriers = transport.serverConnections.all.map((each) => each.transport === "node");
    test.same(carriers, [name === "node"], "all connections were carried by this transport");
  });
}
