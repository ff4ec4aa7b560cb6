/** Builds the gateway's native transport ahead of time: a gateway may have no right to write into the cache. */
import path from "node:path";
import { type AddonBuild, buildAddon } from "@quorate/common";
import { repoRoot } from "./repo.ts";

export const ensureAddon = (): AddonBuild => buildAddon(path.join(repoRoot, "gateway/native"));
