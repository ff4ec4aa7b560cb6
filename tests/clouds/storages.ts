/** Clouds' storage on loopback: Azurite, and mocks of GCS and of AWS's identity services. */
import { createHmac, generateKeyPairSync, hash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { chmodSync, existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import type { IncomingMessage, ServerResponse } from "node:http";
import { createServer, request } from "node:https";
import { tmpdir } from "node:os";
import path from "node:path";
import { buffer } from "node:stream/consumers";
import { cacheRoot, certify, freePort, newAuthority, newKey, run } from "@quorate/common";
import { Service } from "@quorate/lab/machines/site.ts";
import type { Test } from "tap";

export type Answer = {
  readonly status?: number;
  readonly headers?: Record<string, string>;
  readonly body?: string | Buffer;
};
type Handler = (url: URL, request: IncomingMessage, body: Buffer) => Answer;

/** One authority and one certificate for all servers of a test, and a directory that Postgres's user can read. */
export async function loopbackTls(t: Test) {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-clouds-"));
  chmodSync(dir, 0o755);
  t.teardown(() => rmSync(dir, { recursive: true, force: true }));
  const [authority, key] = [await newAuthority("storage"), newKey()];
  const cert = await certify(
    { name: "storage", unit: "node", hosts: ["127.0.0.1"], days: 1 },
    key,
    authority,
  );
  const file = (name: string, text: string): string => {
    writeFileSync(path.join(dir, name), text, { mode: 0o644 });
    return path.join(dir, name);
  };
  return { dir, key, cert, ca: authority.cert, caFile: file("ca.pem", authority.cert), file };
}
type Tls = Awaited<ReturnType<typeof loopbackTls>>;

export const answering =
  (handle: Handler) =>
  async (incoming: IncomingMessage, response: ServerResponse): Promise<void> => {
    const sent = await buffer(incoming).catch(() => Buffer.alloc(0));
    const {
      status = 200,
      headers = {},
      body = "",
    } = handle(new URL(incoming.url ?? "", "https://mock"), incoming, sent);
    response.writeHead(status, { ...headers, "content-length": Buffer.byteLength(body) }).end(body);
  };

/** Returns its URL. */
export async function serve(t: Test, { key, cert }: Tls, handle: Handler): Promise<string> {
  const port = await freePort();
  const server = createServer({ key, cert }, answering(handle));
  await once(server.listen(port, "127.0.0.1"), "listening");
  t.teardown(() => server.close().closeAllConnections());
  return `https://127.0.0.1:${port}`;
}

const json = (value: object, status = 200): Answer => ({ status, body: JSON.stringify(value) });
const gcsError = (status: number, reason: string, message: string): Answer =>
  json({ error: { code: status, message, errors: [{ reason }] } }, status);

const s3Error = (status: number, code: string): Answer => ({
  status,
  body: `<Error><Code>${code}</Code></Error>`,
});
const tag = (name: string, ...inside: (string | number)[]): string => `<${name}>${inside.join("")}</${name}>`;

/** The S3 bucket "pail", which keeps versions, and whose policy refuses a write without this KMS key. */
export async function startProtectedS3(t: Test, tls: Tls, kmsKey: string) {
  /** Newest first. A version without data marks a deletion. */
  const objects = new Map<string, { id: string; at: Date; data: Buffer | undefined }[]>();
  const uploads = new Map<string, Buffer[]>();
  const store = (key: string, data?: Buffer): void => {
    objects.set(key, [
      { id: randomBytes(8).toString("hex"), at: new Date(), data },
      ...(objects.get(key) ?? []),
    ]);
  };
  const list = (query: URLSearchParams): Answer => {
    const [prefix, hasVersions] = [query.get("prefix") ?? "", query.has("versions")];
    const keys = [...objects.keys()]
      .filter((key) => key.startsWith(prefix) && (hasVersions || objects.get(key)?.[0]?.data))
      .sort();
    const below = (key: string): string =>
      query.has("delimiter") ? key.slice(0, key.indexOf("/", prefix.length) + 1) : "";
    const entries = keys
      .filter((key) => !below(key))
      .flatMap((key) =>
        (objects.get(key) ?? [])
          .slice(0, hasVersions ? undefined : 1)
          .map(({ id, at, data }) =>
            tag(
              hasVersions ? (data ? "Version" : "DeleteMarker") : "Contents",
              tag("Key", key),
              tag("VersionId", id),
              tag("LastModified", at.toISOString()),
              tag("Size", data?.length ?? 0),
            ),
          ),
      );
    const folders = [...new Set(keys.map(below))]
      .filter(Boolean)
      .map((each) => tag("CommonPrefixes", tag("Prefix", each)));
    return { body: tag("Result", tag("IsTruncated", "false"), ...entries, ...folders) };
  };
  const write = (key: string, query: URLSearchParams, body: Buffer): Answer => {
    const parts = uploads.get(key) ?? [];
    if (query.has("uploads")) {
      uploads.set(key, []);
    } else if (query.has("partNumber")) {
      parts[Number(query.get("partNumber")) - 1] = body;
    } else {
      store(key, query.has("uploadId") ? Buffer.concat(parts) : body);
    }
    return { headers: { etag: "etag" }, body: tag("Result", tag("UploadId", "upload"), tag("ETag", "etag")) };
  };
  const url = await serve(t, tls, ({ pathname, searchParams: query }, { method, headers }, body) => {
    const key = decodeURIComponent(pathname).replace(/^\/pail\/?/, "");
    if (method === "DELETE" || query.has("delete")) {
      for (const each of key ? [key] : (String(body).match(/(?<=<Key>)[^<]+/g) ?? [])) {
        store(each);
      }
      return { body: tag("DeleteResult") };
    }
    if (method === "PUT" || method === "POST") {
      const isAllowed =
        query.has("uploadId") || headers["x-amz-server-side-encryption-aws-kms-key-id"] === kmsKey;
      return isAllowed ? write(key, query, body) : s3Error(403, "AccessDenied");
    }
    if (key === "") {
      return list(query);
    }
    const found = objects.get(key)?.find(({ id }) => (query.get("versionId") ?? id) === id);
    const [, first = 0, last] = /(\d+)-(\d*)/.exec(headers.range ?? "") ?? [];
    return found?.data === undefined
      ? s3Error(404, "NoSuchKey")
      : {
          headers: { "last-modified": found.at.toUTCString() },
          body: found.data.subarray(Number(first), last ? Number(last) + 1 : undefined),
        };
  });
  const deleteAll = (): void => {
    for (const key of objects.keys()) {
      store(key);
    }
  };
  return { url, deleteAll };
}

/** The part of the JSON API that pgBackRest uses, with the bucket "backups". Tokens aren't checked. */
export async function startGcs(t: Test, tls: Tls) {
  const objects = new Map<string, { data: Buffer; updated: string }>();
  const uploads = new Map<string, Buffer[]>();
  const rights = { writes: true };
  const shown = (name: string) => {
    const { data = Buffer.alloc(0), updated } = objects.get(name) ?? {};
    return { name, size: String(data.length), updated, md5Hash: hash("md5", data, "base64") };
  };
  const store = (name: string, data: Buffer): Answer => {
    objects.set(name, { data, updated: new Date().toISOString() });
    return json(shown(name));
  };
  const upload = ({ searchParams: query }: URL, range: string, body: Buffer): Answer => {
    const [name, id] = [query.get("name") ?? "", query.get("upload_id")];
    if (query.get("uploadType") === "media") {
      return store(name, body);
    }
    if (id === null) {
      return { headers: { "x-guploader-uploadid": randomBytes(8).toString("hex") } };
    }
    const parts = [...(uploads.get(id) ?? []), body];
    uploads.set(id, range.endsWith("/*") ? parts : []);
    return range.endsWith("/*") ? { status: 308 } : store(name, Buffer.concat(parts));
  };
  const list = ({ searchParams: query }: URL): Answer => {
    const prefix = query.get("prefix") ?? "";
    const names = [...objects.keys()].filter((name) => name.startsWith(prefix)).sort();
    const below = (name: string): string =>
      query.has("delimiter") ? name.slice(0, name.indexOf("/", prefix.length) + 1) : "";
    return json({
      prefixes: [...new Set(names.map(below))].filter(Boolean),
      items: names.filter((name) => !below(name)).map(shown),
    });
  };
  const removeAll = (body: Buffer): Answer => {
    const parts = [...String(body).matchAll(/DELETE \S+\/o\/(\S+)/g)].map(([, name = ""], at) => {
      objects.delete(decodeURIComponent(name));
      return `--part\r\ncontent-type: application/http\r\ncontent-id: response-${at}\r\n\r\nHTTP/1.1 204 No Content\r\ncontent-length: 0\r\n\r\n\r\n`;
    });
    return {
      headers: { "content-type": "multipart/mixed; boundary=part" },
      body: `${parts.join("")}--part--\r\n`,
    };
  };
  const url = await serve(t, tls, (url, { method, headers }, body) => {
    const [, bucket, encoded] = /\/b\/([^/]+)\/o(?:\/(.+))?$/.exec(url.pathname) ?? [];
    if (url.pathname === "/token") {
      return json({ token_type: "Bearer", access_token: "token", expires_in: 3_600 });
    }
    if (method !== "GET" && !rights.writes) {
      return gcsError(403, "forbidden", "backups@example.com does not have storage.objects.create access");
    }
    if (url.pathname.startsWith("/batch")) {
      return removeAll(body);
    }
    if (bucket !== "backups") {
      return gcsError(404, "notFound", "The specified bucket does not exist.");
    }
    if (encoded === undefined) {
      return method === "GET" ? list(url) : upload(url, headers["content-range"] ?? "", body);
    }
    const name = decodeURIComponent(encoded);
    const data = objects.get(name)?.data;
    if (data === undefined || method === "DELETE") {
      return objects.delete(name) ? { status: 204 } : gcsError(404, "notFound", "No such object");
    }
    const [, from = "0", to = ""] = /^bytes=(\d+)-(\d*)$/.exec(headers.range ?? "") ?? [];
    return url.searchParams.get("alt") === "media"
      ? {
          status: headers.range ? 206 : 200,
          body: data.subarray(Number(from), to === "" ? undefined : Number(to) + 1),
        }
      : json(shown(name));
  });
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2_048 });
  const key = {
    client_email: "backups@example.com",
    private_key: privateKey.export({ type: "pkcs8", format: "pem" }),
    token_uri: `${url}/token`,
  };
  const variables = {
    STORAGE_EMULATOR_HOST: url,
    GOOGLE_APPLICATION_CREDENTIALS: tls.file("gcs.json", JSON.stringify(key)),
  };
  return { variables, objects, rights };
}

const azuriteVersion = "3.37.0";

/** It is large, and only this suite needs it. */
async function azuriteProgram(): Promise<string> {
  const prefix = path.join(cacheRoot(), "tests", `azurite-${azuriteVersion}`);
  const program = path.join(prefix, "node_modules/.bin/azurite-blob");
  if (!existsSync(program)) {
    const args = [
      "install",
      "--prefix",
      prefix,
      "--ignore-scripts",
      "--no-audit",
      "--no-fund",
      `azurite@${azuriteVersion}`,
    ];
    await run("npm", args, { timeoutMs: 900_000 });
  }
  return program;
}

/** With the account "quorate" and its container "backups". */
export async function startAzurite(t: Test, tls: Tls) {
  const [port, key] = [await freePort(), randomBytes(32).toString("base64")];
  const where = [
    "--blobHost",
    "127.0.0.1",
    "--blobPort",
    String(port),
    "--location",
    path.join(tls.dir, "azurite"),
  ];
  const more = ["--cert", tls.file("cert.pem", tls.cert), "--key", tls.file("key.pem", tls.key)];
  const quiet = ["--disableTelemetry", "--skipApiVersionCheck", "--silent"];
  const server = new Service(
    ["setpriv", "--pdeathsig=KILL", process.execPath, await azuriteProgram(), ...where, ...more, ...quiet],
    { ...process.env, AZURITE_ACCOUNTS: `quorate:${key}` },
  );
  t.teardown(async () => {
    server.child.kill("SIGKILL");
    await server.ended;
  });
  await server.says(/successfully listen/);
  const signed = { "x-ms-date": new Date().toUTCString(), "x-ms-version": "2021-06-08" };
  const lines = Object.entries(signed).map(([name, value]) => `${name}:${value}\n`);
  const text = `PUT${"\n".repeat(12)}${lines.join("")}/quorate/quorate/backups\nrestype:container`;
  const authorization = `SharedKey quorate:${createHmac("sha256", Buffer.from(key, "base64")).update(text).digest("base64")}`;
  const endpoint = `https://127.0.0.1:${port}/quorate`;
  const asked = request(`${endpoint}/backups?restype=container`, {
    method: "PUT",
    ca: tls.ca,
    headers: { ...signed, authorization },
  });
  const [response] = await once(asked.end(), "response");
  if (response.statusCode !== 201) {
    throw new Error(`Azurite has made no container: ${await buffer(response)}`);
  }
  return { variables: { AZURE_STORAGE_SERVICE_ENDPOINT: endpoint, AZURE_STORAGE_KEY: key } };
}
