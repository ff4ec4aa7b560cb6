/**
 * Pure: the messages of PostgreSQL's log that may go into a support bundle. That log quotes statements, parameters and
 * rows, and a function can write anything into it. So a message is kept only if it has one of the forms below.
 */

/**
 * `%s` stands for any text, which is left out. The other placeholders are kept: `%d` is a number or a WAL position,
 * `%n` a name, `%m` an error of the operating system, and `%t` the rest of a line that holds only the server's figures.
 */
const forms = `
starting PostgreSQL %t
listening on %s
database system is %t
database system was %t
the database system is %t
received %n shutdown request
received SIGHUP, reloading configuration files
parameter "%n" changed to %s
parameter "%n" cannot be changed without restarting the server
invalid value for parameter "%n": %s
configuration file %s contains errors%s
aborting any active transactions
shutting down
terminating any other active server processes
%s (PID %d) was terminated by signal %d: %s
%s (PID %d) exited with exit code %d
entering standby mode
registered custom resource manager "%n" with ID %d
specified neither "primary_conninfo" nor "restore_command"
replication slot synchronization requires "primary_conninfo" to be set
slot sync worker started
WAL receiver process shutdown requested
starting backup recovery with %t
completed backup recovery with %t
redo starts at %d
redo done at %t
consistent recovery state reached at %d
recovery restart point at %d
recovery has paused
recovery aborted because of insufficient parameter settings
recovery still waiting after %t
started streaming WAL from primary at %d on timeline %d
restarted WAL streaming at %d on timeline %d
replication terminated by primary server
fetching timeline history file for timeline %d from primary server
new target timeline is %d
selected new timeline ID: %d
archive recovery complete
archive command failed with exit code %d
restored log file "%n" from archive
waiting for WAL to become available at %d
invalid record length at %t
requested WAL segment %n has already been removed
could not connect to the primary server: %s
streaming replication receiver "%n" could not connect to the primary server: %s
could not receive data from WAL stream: %s
terminating walreceiver %t
terminating walsender process due to replication timeout
invalidating obsolete replication slot "%n"
checkpoint starting: %t
checkpoint complete: %t
restartpoint starting: %t
restartpoint complete: %t
checkpoints are occurring too frequently %t
automatic %n of table "%n"%s
automatic %n of table %s
automatic aggressive vacuum %s
skipping %n of %s --- lock not available
canceling autovacuum task
database "%n" must be vacuumed within %d transactions
process %d still waiting for %n on relation %d of database %d after %d ms
process %d still waiting for %n on transaction %d after %d ms
process %d still waiting for %n on %s after %d ms
process %d acquired %n on %s after %d ms
process %d detected deadlock while waiting for %n on %s after %d ms
Process holding the lock: %t
Processes holding the lock: %t
deadlock detected
duration: %d ms%s
temporary file: path %s, size %d
canceling statement due to statement timeout
canceling statement due to lock timeout
canceling statement due to user request
canceling statement due to conflict with recovery
terminating connection due to administrator command
terminating connection due to conflict with recovery
terminating connection due to idle-in-transaction timeout
terminating connection due to idle-session timeout
terminating connection due to transaction timeout
terminating connection due to unexpected postmaster exit
terminating connection because of crash of another server process
connection to client lost
unexpected EOF on client connection with an open transaction
could not receive data from client: %m
could not send data to client: %m
could not accept SSL connection: %s
could not fork new process for connection: %m
sorry, too many clients already
too many connections for %s
remaining connection slots are reserved for %s
password authentication failed for user %s
no pg_hba.conf entry for %s
permission denied for %s
permission denied to %s
out of memory
out of shared memory
could not %n file %s: %m
could not write to file %s: %m
invalid page in block %d of relation %s
page verification failed, calculated checksum %d but expected %d
could not serialize access due to %s
current transaction is aborted, commands ignored until end of transaction block
cannot execute %s in a read-only transaction
duplicate key value violates unique constraint "%n"
duplicate key value violates unique constraint %s
%s violates foreign key constraint %s
%s violates not-null constraint
%s violates check constraint %s
invalid input syntax for %s
syntax error at %s
relation %s does not exist
column %s does not exist
control listens on %s
cannot run with %s
runs with "%n" off
replay is limited to %d until a leader commits more
elected for term %d, waiting for the quorum
term %d is committed, leaving recovery
quiesce ended with the connection that asked for it
closed a connection to the control socket whose client does not read
refused a connection to the control socket
dropped logical replication slot "%n"
file %s is corrupt: %s
admits no new transactions
admits transactions
applied ruleset %d of term %d
begins term %d under rule %t
fenced at term %d
fetches the log of "%n" up to %d on timeline %d in term %d
follows "%n" in term %d
ruleset %d of term %d is durable, rule %t
wrote ruleset %d of term %d at %d, rule %t
resumes paused recovery to begin term %d
killed the server, because its disk hangs and its sidecar does not answer
node "%n" (life "%n") has less WAL than it has acknowledged, and does not count
two machines stream as node "%n" (life "%n"), and neither counts
terminating connection because this server no longer leads
WAL segment "%n" is sound again
the copy of WAL segment "%n" is damaged, too: %s
`;

const systemErrors =
  "No space left on device|Input/output error|Permission denied|No such file or directory|Read-only file system|" +
  "Disk quota exceeded|Too many open files|Cannot allocate memory|Resource temporarily unavailable|" +
  "Connection reset by peer|Connection timed out|Broken pipe";

const placeholders: Readonly<Record<string, string>> = {
  "%s": ".*?",
  "%d": "[\\dA-F./]+",
  "%n": "[\\w.-]+",
  "%m": systemErrors,
  "%t": "[\\w ,;:=%()./+~@-]*",
};

const patterns = forms
  .trim()
  .split("\n")
  .map((form) => {
    const parts = form.split(/(%[sdnmt])/);
    const source = parts.map((part) => `(${placeholders[part] ?? part.replace(/[^\w ]/g, "\\$&")})`).join("");
    return { parts, pattern: new RegExp(`^(?:quorate:? )?${source}$`) };
  });

const maxLength = 600;
const entry =
  /\b(DEBUG\d?|LOG|INFO|NOTICE|WARNING|ERROR|FATAL|PANIC|DETAIL|HINT|QUERY|CONTEXT|STATEMENT): {2}/;
/** These belong to the entry before them. */
const additions: ReadonlySet<string> = new Set(["DETAIL", "HINT", "QUERY", "CONTEXT", "STATEMENT"]);
/** Only the server writes a DETAIL about a lock. A function can choose any other. */
const knownDetail = /^Process(es)? holding/;

/** Returns undefined for a message that isn't listed. */
export function knownPartOf(message: string): string | undefined {
  const text = message.slice(0, maxLength).replace(/ at character \d+$/, "");
  for (const { parts, pattern } of patterns) {
    const found = pattern.exec(text);
    if (found !== null) {
      return parts.map((part, at) => (part === "%s" ? "…" : found[at + 1])).join("");
    }
  }
  return undefined;
}

/** Returns the process, the severity and what may be told of the message, or undefined if the line is left out. */
export function shareablePostgresLine(line: string): string | undefined {
  const start = line.slice(0, maxLength);
  const found = line.startsWith("\t") ? null : entry.exec(start);
  if (found === null) {
    return undefined;
  }
  const [label, severity = ""] = found;
  const message = start.slice(found.index + label.length);
  if (additions.has(severity) && !(severity === "DETAIL" && knownDetail.test(message))) {
    return undefined;
  }
  const pid = /\[\d+\]/.exec(start.slice(0, found.index))?.[0] ?? "[?]";
  return `${pid} ${severity}:  ${knownPartOf(message) ?? "(withheld)"}`;
}
