/** What all coordinators share was here up to release 0.3. Now it is in lib/proto/ and lib/config/. */
export * from "@quorate/config/internal/orchestrator-config.ts";
export * from "@quorate/config/internal/policy-module.ts";
export * from "@quorate/config/internal/policy-text.ts";
export * from "@quorate/proto/internal/addresses.ts";
export * from "@quorate/proto/internal/advance.ts";
export * from "@quorate/proto/internal/cohort-session.ts";
export * from "@quorate/proto/internal/cohort-steps.ts";
export * from "@quorate/proto/internal/cohort-watcher.ts";
export * from "@quorate/proto/internal/coordinator-shell.ts";
export * from "@quorate/proto/internal/events.ts";
export * from "@quorate/proto/internal/hand-over.ts";
export * from "@quorate/proto/internal/hand-over-preparation.ts";
export * from "@quorate/proto/internal/observe.ts";
export * from "@quorate/proto/internal/sleep.ts";
export * from "@quorate/proto/internal/slot-list.ts";
export * from "@quorate/proto/internal/speakers.ts";
export { saysDamaged } from "./damage.ts";
