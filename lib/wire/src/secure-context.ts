/** TLS contexts. They keep what they were made of: a transport of our own makes its own from it. */
import { createHash, X509Certificate } from "node:crypto";
import { createSecureContext, getCACertificates, type SecureContext } from "node:tls";

/** Who signs the certificates of clients, and their revocation lists. Each is one block of PEM. */
export type ClientAuthorities = { readonly ca: string[]; readonly crl: string[] };

type Pem = {
  readonly certificates: Buffer;
  readonly key: Buffer;
  readonly clients?: ClientAuthorities | undefined;
};

const made = new WeakMap<SecureContext, Pem>();
const trusted = new WeakMap<SecureContext, string>();

/** `certificates`: the server's own first, then its chain. With `clients`, each client is asked for a certificate. */
export function serverContext(certificates: Buffer, key: Buffer, clients?: ClientAuthorities): SecureContext {
  // Without an id, OpenSSL fails a client that was asked for a certificate and resumes its session.
  const more = clients && { ...clients, sessionIdContext: "quorate" };
  const context = createSecureContext({ cert: certificates, key, minVersion: "TLSv1.2", ...more });
  made.set(context, { certificates, key, clients });
  return context;
}

export function pemOf(context: SecureContext): Pem | undefined {
  return made.get(context);
}

/**
 * Towards a server. It is shown no certificate: these connections are made for clients, and one would lend them what
 * only nodes may do (replication). Without an `authority`, Node's default authorities are trusted.
 */
export function clientContext(authority?: Buffer | string): SecureContext {
  const context = createSecureContext({ ...(authority && { ca: authority }), minVersion: "TLSv1.2" });
  // A Node that uses the store of the system's OpenSSL lists only the extra authorities, so its defaults stay unknown.
  const defaults = authority ? [] : getCACertificates("default");
  if (authority || defaults.length > getCACertificates("extra").length) {
    trusted.set(context, authority ? authority.toString() : defaults.join("\n"));
  }
  return context;
}

/** The authorities that a context of `clientContext` trusts, as PEM. */
export function authoritiesOf(context: SecureContext): string | undefined {
  return trusted.get(context);
}

/** The hash that `tls-server-end-point` channel binding takes of a certificate (RFC 5929). */
export function endPointHash(certificatePem: string | Buffer): Buffer {
  const certificate = new X509Certificate(certificatePem);
  const algorithm =
    (certificate as X509Certificate & { signatureAlgorithm?: string }).signatureAlgorithm ?? "";
  const found = /sha-?(224|256|384|512)/i.exec(algorithm);
  const hash = found === null ? "sha256" : `sha${found[1]}`;
  return createHash(hash).update(certificate.raw).digest();
}
