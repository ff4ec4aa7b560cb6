/** How a shard knows a gateway, which logs in as its client's user (extension/src/sharding/session/settings.c). */
import { createHash, createHmac } from "node:crypto";

/** For `quorate.gateway_key`. `password`: of the gateways' own account. */
export const gatewayKey = (password: string): string =>
  createHmac("sha256", password.trim()).update("quorate.gateway_key").digest("hex");

/** For `quorate.gateway_key_hash`. */
export const gatewayKeyHash = (password: string): string =>
  createHash("sha256").update(gatewayKey(password)).digest("hex");
