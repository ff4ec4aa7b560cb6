/** The first release's place of the supervisor. */
import "../../../services/supervisor/src/supervisor-main.ts";
