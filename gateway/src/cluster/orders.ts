/** What operators have ordered until they take it back: workers that start later need it, and so does the next process. */

import type { Ban } from "../backend/bans.ts";
import type { Paused } from "../backend/pauses.ts";

export type Orders = { readonly paused: Paused; readonly bans: readonly Ban[] };
