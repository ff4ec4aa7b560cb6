/** What the variables of the clouds' own programs say about endpoints and keys. Pure. */
import { bad } from "../error-codes.ts";

export type Variables = Readonly<Record<string, string | undefined>>;

/** `name`: of the variable that gave it. */
export type Endpoint = { readonly name: string; readonly url: URL };

export const isOn = (env: Variables, name: string): boolean => env[name]?.toLowerCase() === "true";

/** The first of these variables that is set counts. */
function endpointIn(env: Variables, ...names: string[]): Endpoint | undefined {
  const name = names.find((each) => env[each]);
  if (name === undefined) {
    return undefined;
  }
  const url = URL.parse(env[name] ?? "");
  if (url?.protocol !== "https:") {
    throw bad(
      url?.protocol === "http:"
        ? `${name}=${env[name]}: backups need HTTPS, so switch on TLS at the storage, and name its https:// endpoint. If its certificate is from a private authority, name that authority's file in STORAGE_CA_BUNDLE`
        : `${name}=${env[name]}: write it like https://storage.example.com:9000`,
    );
  }
  return { name, url };
}

export const s3Endpoint = (env: Variables): Endpoint | undefined =>
  isOn(env, "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS")
    ? undefined
    : endpointIn(env, "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL");

export const gcsEndpoint = (env: Variables): Endpoint | undefined =>
  endpointIn(env, "STORAGE_EMULATOR_HOST", "CLOUDSDK_API_ENDPOINT_OVERRIDES_STORAGE");

type AzureAccess = {
  readonly shared: string | undefined;
  readonly sas: string | undefined;
  readonly endpoint: Endpoint | undefined;
};

const connectionString = "AZURE_STORAGE_CONNECTION_STRING";

/** The connection string counts only if no variable has a key. It is never quoted, because it holds one. */
export function azureAccess(env: Variables, account: string): AzureAccess {
  const { AZURE_STORAGE_KEY: shared, AZURE_STORAGE_SAS_TOKEN: sas, [connectionString]: text } = env;
  const endpoint = endpointIn(env, "AZURE_STORAGE_SERVICE_ENDPOINT");
  if (shared || sas || !text) {
    return { shared, sas, endpoint };
  }
  const fields = new Map(
    [...text.matchAll(/(?:^|;)\s*(\w+)=([^;]*)/g)].map(([, name = "", value = ""]) => [
      name.toLowerCase(),
      value.trim(),
    ]),
  );
  const [key, signature, suffix] = ["accountkey", "sharedaccesssignature", "endpointsuffix"].map((name) =>
    fields.get(name),
  );
  if (!key && !signature) {
    throw bad(`${connectionString} has neither AccountKey nor SharedAccessSignature`);
  }
  if ((fields.get("accountname") ?? account) !== account) {
    throw bad(`${connectionString} is for another account than ${account}`);
  }
  const isUsual = suffix === undefined || suffix === "core.windows.net";
  const blobs = fields.get("blobendpoint") ?? (isUsual ? undefined : `https://${account}.blob.${suffix}`);
  const name = `BlobEndpoint of ${connectionString}`;
  return {
    shared: key,
    sas: key ? undefined : signature,
    endpoint: endpoint ?? endpointIn({ [name]: blobs }, name),
  };
}

type Cloud = {
  readonly hasKey: boolean;
  /** Variables that give that cloud's programs credentials which the nodes can't use. */
  readonly unusable: readonly string[];
  readonly instead: string;
  readonly endpoint: Endpoint | undefined;
  /** Paths of an endpoint that pgBackRest adds by itself. */
  readonly impliedPaths: readonly string[];
};

function cloudOf({ protocol, hostname, pathname }: URL, env: Variables): Cloud {
  if (protocol === "s3:") {
    return {
      hasKey: Boolean(env["AWS_ACCESS_KEY_ID"]),
      unusable: [
        "AWS_PROFILE",
        "AWS_DEFAULT_PROFILE",
        "AWS_SHARED_CREDENTIALS_FILE",
        "AWS_ACCESS_KEY",
        "AWS_SECRET_KEY",
      ],
      instead: "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
      endpoint: s3Endpoint(env),
      impliedPaths: [`/${hostname}`],
    };
  }
  if (protocol === "gs:") {
    return {
      hasKey: Boolean(env["GOOGLE_APPLICATION_CREDENTIALS"] || env["gcs.json"]),
      unusable: [
        "GOOGLE_CREDENTIALS",
        "GOOGLE_OAUTH_ACCESS_TOKEN",
        "CLOUDSDK_AUTH_ACCESS_TOKEN",
        "CLOUDSDK_AUTH_ACCESS_TOKEN_FILE",
        "CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE",
        "CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT",
      ],
      instead: "GOOGLE_APPLICATION_CREDENTIALS",
      endpoint: gcsEndpoint(env),
      impliedPaths: ["/storage/v1"],
    };
  }
  const { shared, sas, endpoint } = azureAccess(env, hostname);
  const container = pathname.split("/")[1];
  return {
    hasKey: Boolean(shared || sas),
    unusable: [
      "AZURE_STORAGE_ACCOUNT_KEY",
      "AZURE_STORAGE_ACCESS_KEY",
      "AZURE_CLIENT_SECRET",
      "AZURE_CLIENT_CERTIFICATE_PATH",
      "AZURE_FEDERATED_TOKEN_FILE",
    ],
    instead: `AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN or ${connectionString}`,
    endpoint,
    impliedPaths: [`/${hostname}`, `/${container}`, `/${hostname}/${container}`],
  };
}

/**
 * Names a variable that would be ignored, so that backups would use another identity or address than the user expects.
 * It is for new settings: a pod must still start with those that an earlier release has accepted.
 */
export function whyNotVariables(place: URL, env: Variables): string | undefined {
  const { hasKey, unusable, instead, endpoint, impliedPaths } = cloudOf(place, env);
  const ignored = hasKey ? undefined : unusable.find((name) => env[name]);
  if (ignored !== undefined) {
    return `${ignored} is set, but backups can't use it. Set ${instead}, or unset ${ignored} to use the identity of each machine or pod`;
  }
  const path = endpoint?.url.pathname.replace(/\/+$/, "") ?? "";
  return path === "" || impliedPaths.includes(path)
    ? undefined
    : `${endpoint?.name} has the path ${path}, but pgBackRest can only use storage that is served at the root of a host`;
}
