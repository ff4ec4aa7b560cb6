/** The server's side of the SASL mechanism OAUTHBEARER (RFC 7628), as PostgreSQL 18 has it. */

const separator = "\x01";

/** Of the client's first message. Empty: it only asks for the issuer. Undefined: the message is malformed. */
export function readBearerToken(message: string): string | undefined {
  const [header, ...pairs] = message.split(separator);
  const ends = pairs.splice(-2);
  const given = pairs.filter((pair) => pair.startsWith("auth="));
  const [auth] = given;
  const isWhole = ends.length === 2 && ends.join("") === "" && pairs.every((pair) => pair.indexOf("=") > 0);
  if ((header !== "n,," && header !== "y,,") || !isWhole || auth === undefined || given.length > 1) {
    return undefined;
  }
  return auth === "auth=" ? "" : /^auth=bearer +([\w.~+/-]+=*)$/i.exec(auth)?.[1];
}

/** For a client without a good token. libpq cuts the suffix off, and compares the rest with its `oauth_issuer`. */
export const bearerChallenge = (issuer: string, scope: string): string =>
  JSON.stringify({
    status: "invalid_token",
    "openid-configuration": `${issuer}/.well-known/openid-configuration`,
    scope,
  });
