// needs: postgres, other-majors
/** What the first release has stored opens with the same rows, and takes writes. */
import { testFormat } from "./open.ts";

testFormat(1);
