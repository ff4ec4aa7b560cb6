/** The first release's place of the supervisor. */
import "../../../supervisor/src/supervisor-main.ts";
