/** The sidecars normalise query texts too, so the code is in a library. */
export { fingerprintOf, lookedAt, withoutConstants } from "@quorate/wire/fingerprint.ts";
