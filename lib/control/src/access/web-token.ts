/** Pure: a login is a signed text. Any node can check it, and making one needs no leader. */
import { createHmac, timingSafeEqual } from "node:crypto";
import type { Role } from "./web-types.ts";

export type Login = {
  readonly name: string;
  readonly role: Role;
  readonly expiresAtMs: number;
  /** How often the name's logins had been revoked. */
  readonly generation: number;
};

export function tokenOf({ name, role, expiresAtMs, generation }: Login, key: string): string {
  const text = [name, role, expiresAtMs.toString(36), generation].join(".");
  return `${text}.${createHmac("sha256", key).update(text).digest("hex").slice(0, 32)}`;
}

/** Undefined unless this key has signed it. */
export function loginOf(token: string, key: string): Login | undefined {
  const parts = token.split(".");
  const [role, expires = "", generation] = parts.splice(-4);
  if (role !== "look" && role !== "operate") {
    return undefined;
  }
  const login: Login = {
    name: parts.join("."),
    role,
    expiresAtMs: Number.parseInt(expires, 36),
    generation: Number(generation),
  };
  const given = Buffer.from(token);
  const right = Buffer.from(tokenOf(login, key));
  return given.length === right.length && timingSafeEqual(given, right) ? login : undefined;
}
