/** What a node says of its checks and its delays, as it comes over the wire. Fields that say nothing are left out. */
import { abilities, checkStates } from "@quorate/consensus/checks.ts";
import { z } from "zod";

const text = z.string();
const uint32 = z.number().int().min(0).max(0xffff_ffff);

export const check = z
  .object({
    name: text,
    state: z.enum(checkStates).catch("unknown"),
    stops: z.array(text).transform((all) => abilities.filter((each) => all.includes(each))),
    reason: text,
    mend: text,
    cure: text.optional(),
  })
  .transform(({ cure, ...rest }) => (cure === "restart" ? { ...rest, cure: "restart" as const } : rest));

export const delays = z
  .object({ processorMs: uint32, diskMs: uint32, flushMs: uint32.default(0) })
  .transform(({ flushMs, ...peaks }) => (flushMs === 0 ? peaks : { ...peaks, flushMs }));
