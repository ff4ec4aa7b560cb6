/** NotificationResponse, and the holders of connections that take it themselves instead of a client. */
import { quoteIdentifier } from "@quorate/wire/internal/quote.ts";
import type { Holder } from "../backend/holder.ts";

/** They get a copy of the whole message. */
export const takers = new WeakMap<Holder, (message: Buffer) => void>();

const channelAt = 9;

export const channelOf = (message: Buffer): string =>
  message.toString("utf8", channelAt, message.indexOf(0, channelAt));

export const payloadOf = (message: Buffer): string =>
  message.toString("utf8", message.indexOf(0, channelAt) + 1, message.length - 1);

export const listenSql = (channels: readonly string[], verb = "LISTEN"): string =>
  channels.map((name) => `${verb} ${quoteIdentifier(name)}`).join("; ");
