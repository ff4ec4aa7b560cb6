/** What a company has for logins, on loopback: an issuer of tokens (a mock), and a directory (Debian's slapd). */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdir, mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import * as https from "node:https";
import { type AddressInfo, connect } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { type Authority, certify, freePort, newKey, poll, run } from "@quorate/common";
import { makeCacheDirectory } from "@quorate/config/programs/cache.ts";
import { unpack } from "@quorate/config/programs/private-root.ts";
import { exportJWK, generateKeyPair, SignJWT } from "jose";

type Teardown = { readonly teardown: (fn: () => unknown) => void };

/** Without `hosts` it is a client's. */
export async function keyPair(authority: Authority, name: string, hosts: readonly string[] = []) {
  const key = newKey();
  return { key, cert: await certify({ name, unit: "node", hosts, days: 2 }, key, authority) };
}

/** An authority that `root` has signed. */
export async function intermediateOf(root: Authority): Promise<Authority> {
  const [cwd, key] = [await mkdtemp(path.join(tmpdir(), "quorate-ca-")), newKey()];
  try {
    for (const [name, text] of Object.entries({ key, root: root.cert, rootKey: root.key })) {
      await writeFile(path.join(cwd, name), text);
    }
    const words = `req -x509 -key key -CA root -CAkey rootKey -days 2 -subj /CN=${path.basename(cwd)}`;
    return { key, cert: (await run("openssl", words.split(" "), { cwd })).stdout };
  } finally {
    await rm(cwd, { recursive: true });
  }
}

export const audience = "orders-db";

export async function startIssuer(test: Teardown, authority: Authority) {
  const { publicKey, privateKey } = await generateKeyPair("ES256");
  const keys = [{ ...(await exportJWK(publicKey)), kid: "first" }];
  const server = https.createServer(
    await keyPair(authority, "issuer", ["127.0.0.1"]),
    ({ url }, response) => {
      const found = {
        "/realm/.well-known/openid-configuration": { issuer, jwks_uri: `${issuer}/keys` },
        "/realm/keys": { keys },
      }[url ?? ""];
      response.writeHead(found === undefined ? 404 : 200, { connection: "close" }).end(JSON.stringify(found));
    },
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  test.teardown(() => server.close().closeAllConnections());
  const issuer: string = `https://127.0.0.1:${(server.address() as AddressInfo).port}/realm`;
  /** A claim that is undefined is left out. */
  const token = (claims: Record<string, unknown>, key = privateKey): Promise<string> =>
    new SignJWT({ iss: issuer, aud: audience, exp: Math.floor(Date.now() / 1_000) + 3_600, ...claims })
      .setProtectedHeader({ alg: "ES256", kid: "first" })
      .sign(key);
  return { issuer, token };
}

/** Unpacked into the cache with the libraries that the system lacks. Installing it would start a service. */
export async function ensureSlapd(): Promise<string> {
  const root = makeCacheDirectory("slapd");
  if (!existsSync(path.join(root, "complete"))) {
    const { stdout } = await run("apt-get", ["--simulate", "--no-install-recommends", "install", "slapd"], {
      timeoutMs: 120_000,
    });
    const packages = new Set([
      "slapd",
      ...[...stdout.matchAll(/^Inst (\S+)/gm)].map(([, name = ""]) => name),
    ]);
    await run("apt-get", ["download", ...packages], { cwd: root, timeoutMs: 300_000 });
    const debs = (await readdir(root)).filter((name) => name.endsWith(".deb"));
    await unpack(
      debs.map((name) => path.join(root, name)),
      root,
    );
    await writeFile(path.join(root, "complete"), "");
  }
  return root;
}

export const suffix = "dc=example,dc=com";
export const searcher = { dn: `cn=searcher,${suffix}`, password: "of the searcher" };

/** `dn`: without the suffix. */
export type Person = {
  readonly dn: string;
  readonly uid: string;
  readonly password: string;
  readonly unit?: string;
};

const entriesOf = (people: readonly Person[]): string =>
  [
    `dn: ${suffix}\nobjectClass: dcObject\nobjectClass: organization\no: example\ndc: example\n`,
    ...["people", "guests"].map(
      (ou) => `dn: ou=${ou},${suffix}\nobjectClass: organizationalUnit\nou: ${ou}\n`,
    ),
    `dn: ${searcher.dn}\nobjectClass: person\ncn: searcher\nsn: x\nuserPassword: ${searcher.password}\n`,
    ...people.map(
      ({ dn, uid, password, unit = "x" }) =>
        `dn: ${dn},${suffix}\nobjectClass: inetOrgPerson\ncn: x\nsn: x\nuid: ${uid}\nuserPassword: ${password}\nou:: ${Buffer.from(unit).toString("base64")}\n`,
    ),
  ].join("\n");

/** Its files, and how to run it. It takes passwords only with TLS, and, like Active Directory, a DN without one. */
export async function prepareSlapd(directory: string, authority: Authority, people: readonly Person[]) {
  const root = await ensureSlapd();
  const at = (name: string): string => path.join(directory, name);
  const { key, cert } = await keyPair(authority, "directory", ["127.0.0.1"]);
  const configuration = [
    ...["core", "cosine", "inetorgperson"].map((name) => `include ${root}/etc/ldap/schema/${name}.schema`),
    ...[
      `modulepath ${root}/usr/lib/ldap`,
      "moduleload back_mdb",
      "allow bind_anon_dn",
      "security simple_bind=128",
    ],
    ...[`TLSCertificateFile ${at("cert.pem")}`, `TLSCertificateKeyFile ${at("key.pem")}`],
    ...["database mdb", `suffix "${suffix}"`, `directory ${at("data")}`, "dbnosync"],
    "access to attrs=userPassword by anonymous auth",
    `access to * by dn.exact="${searcher.dn}" read by anonymous auth`,
  ];
  const files = { "slapd.conf": `${configuration.join("\n")}\n`, "key.pem": key, "cert.pem": cert };
  await mkdir(at("data"));
  for (const [name, text] of Object.entries({ ...files, "entries.ldif": entriesOf(people) })) {
    await writeFile(at(name), text);
  }
  const libraries = (await readdir(path.join(root, "usr/lib"))).map((name) =>
    path.join(root, "usr/lib", name),
  );
  const env = { LD_LIBRARY_PATH: libraries.join(":") };
  const program = path.join(root, "usr/sbin/slapd");
  await run(program, ["-T", "add", "-f", at("slapd.conf"), "-l", at("entries.ldif")], {
    env,
    timeoutMs: 60_000,
  });
  return { program, env, file: at("slapd.conf") };
}

export async function startSlapd(test: Teardown, authority: Authority, people: readonly Person[]) {
  const directory = await mkdtemp(path.join(tmpdir(), "quorate-slapd-"));
  const { program, env, file } = await prepareSlapd(directory, authority, people);
  const [plainPort, tlsPort] = [await freePort(), await freePort()];
  const urls = { startTls: `ldap://127.0.0.1:${plainPort}`, ldaps: `ldaps://127.0.0.1:${tlsPort}` };
  // With -d it stays in the foreground.
  const child = spawn(program, ["-d", "none", "-f", file, "-h", `${urls.startTls} ${urls.ldaps}`], { env });
  let said = "";
  child.stderr.on("data", (chunk) => {
    said += chunk;
  });
  test.teardown(async () => {
    child.kill("SIGKILL");
    await rm(directory, { recursive: true, force: true });
  });
  const listens = (): Promise<boolean> =>
    new Promise((resolve) => {
      const socket = connect(tlsPort, "127.0.0.1", () => resolve(socket.destroy().destroyed));
      socket.on("error", () => resolve(false));
    });
  await poll(listens, { what: "slapd to listen", timeoutMs: 30_000 }).catch((cause: unknown) => {
    throw new Error(`slapd doesn't listen: ${said}`, { cause });
  });
  return { ...urls, port: plainPort, signal: (signal: NodeJS.Signals) => child.kill(signal) };
}
