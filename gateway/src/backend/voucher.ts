/**
 * Reads what a leader tells a listening connection before it hands over (extension/src/clients/listeners.c). The next
 * leader can tell from it whether a notification was committed that this connection hasn't got. Pure.
 */
import { quoteIdentifier, quoteLiteral } from "@quorate/wire/quote.ts";

export const voucherParameter = "quorate_own.voucher";

export type Voucher = {
  readonly id: string;
  /** Empty if the connection's encoding isn't UTF8. */
  readonly channels: readonly string[];
};

/** Undefined: the server takes its voucher back. */
export function readVoucher(text: string): Voucher | undefined {
  const id = /^\d+ \d+/.exec(text)?.[0];
  const names = text.slice(id?.length).matchAll(/[ ,]"((?:[^"]|""){1,256})"/gy);
  const channels = [...names].map(([, name = ""]) => name.replaceAll('""', '"'));
  return id === undefined ? undefined : { id, channels };
}

/** It listens first, because redeeming lets the waiting notifications commit. LISTEN itself would wait with them. */
export const redeemSql = (ids: readonly string[], channels: readonly string[]): string =>
  `BEGIN; SET LOCAL quorate_own.listen = ${quoteLiteral(channels.map(quoteIdentifier).join())}; COMMIT;
SELECT pg_catalog.set_config('quorate_own.redeem', '${ids.join()}', true) /* gateway */`;

/** The ids of the vouchers that were valid. */
export const readRedeemed = (answer: string): ReadonlySet<string> => new Set(answer.split(",").slice(1));
