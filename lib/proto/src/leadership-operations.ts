/** The rows of operations.ts for preferred leaders, paused failover and delayed observers. */
import { delaySecondsSchema, pauseSecondsSchema, preferenceSchema } from "@quorate/config/leadership.ts";
import { z } from "zod";

const nothing = z.object({});

export const leadershipOperations = {
  /** On the leader. It replaces the whole preference, if the version of the decisions is still `from`. */
  putPreference: [z.object({ from: z.int(), preference: preferenceSchema }), nothing],
  /** On the leader. It replaces an earlier pause. Returns the id of the new one. */
  pauseFailover: [z.object({ seconds: pauseSecondsSchema }), z.string()],
  /** On any node, so it needs no leader: its count of this pause is over. */
  endPause: [z.object({ id: z.string() }), nothing],
  /** This node's count. */
  pauseLeft: [nothing, z.object({ id: z.string(), leftMs: z.number() }).nullable()],
  /** On the leader. */
  putReplayDelay: [z.object({ id: z.string(), seconds: delaySecondsSchema }), nothing],
} as const;
