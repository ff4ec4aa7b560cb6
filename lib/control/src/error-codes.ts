/** Errors of the command line. */
import { defineErrors } from "@quorate/common";
import { orchestratorErrors } from "@quorate/config/orchestrator-error-codes.ts";

export const cliErrors = defineErrors({
  adoption_blocked: {
    means:
      "The check has found something that keeps a server or its data directory from being adopted. Nothing was changed.",
  },
  adoption_failed: {
    means: "A step of an adoption has failed. The message says if the old primary may still be closed.",
    todo: "Fix the reason, and run the command again. See docs/adopt.md.",
  },
  bootstrap_failed: {
    means: "A new cluster did not get its first leader or not all of its nodes became voting members.",
    todo: 'Read the named node\'s log with "quorate logs ID", then run "quorate up" again: it continues where it stopped.',
  },
  cluster_differs: {
    means: "The directory has a cluster that doesn't match the options. Nothing was changed.",
    todo: "Leave out the options to start the cluster as it is, or choose another directory with --dir.",
  },
  directory_closed: {
    means:
      "If Quorate runs as root, Postgres runs as user postgres. That user can't enter a directory on the path.",
    todo: "Choose another directory with --dir, or open the directory in the message with chmod o+x.",
  },
  directory_in_use: {
    means: "The directory is not empty, and contains no Quorate cluster. Nothing was changed.",
    todo: "Choose an empty or a new directory with --dir.",
  },
  job_cancelled: {
    means: 'Ctrl-C or "quorate job cancel" has stopped a job. Its completed steps are not undone.',
    todo: "Run its command again to finish it.",
  },
  job_failed: {
    means: "A job has failed before it was finished.",
    todo: 'Run "quorate job list", and fix the reason. Then run its command again.',
  },
  job_running: {
    means: "The shard has another unfinished job. Nothing was changed.",
    todo: 'Wait for it, or run "quorate job cancel".',
  },
  leader_change_failed: {
    means: "A leader change failed. No acknowledged transaction is lost.",
    todo: "The message names the missing nodes. Bring one of them back, then try again.",
  },
  loss_not_accepted: {
    means:
      "A planned restart or change of the leader would empty unlogged tables, or lose a logical slot. Nothing was changed.",
    todo: "Do what the message says to keep them, or add --accept-loss. See docs/concepts/failover.md.",
  },
  no_backup_program: {
    means: "No pgBackRest that supports PostgreSQL 18 is available. Nothing was started or changed.",
    todo: "Install a version of pgBackRest that the message names, or start the cluster with --no-backup.",
  },
  no_session: {
    means: "No gateway or node that has answered has a session with that id. Nothing was changed.",
    todo: 'Take an id from "quorate sessions".',
  },
  no_workflow: {
    means: "The cluster has no workflow of that name, or it isn't clear which one is meant.",
    todo: 'Take a name from "quorate workflow list".',
  },
  workflow_stuck: {
    means:
      "A workflow has had a problem for a minute. The command has stopped watching; the workflow keeps trying.",
    todo: 'Fix the problem that the message describes, or run "quorate workflow cancel".',
  },
  replay_interrupted: {
    means:
      'A signal has ended "quorate shard replay". Its copies were removed, and the cluster is unchanged.',
    todo: "Run the command again.",
  },
  no_backups: {
    means: "The cluster makes no backups, or has none yet.",
    todo: 'Give it a repository with "quorate backup set", or run "quorate backup now".',
  },
  no_cluster: {
    means: "There is no cluster.json in the directory.",
    todo: 'Start a cluster with "quorate up", or name its directory with --dir or QUORATE_DIR.',
  },
  no_leader: {
    means: "No node leads the cluster at the moment.",
    todo: 'Run "quorate status". "quorate logs" of an orchestrator says why no node can be elected.',
  },
  no_postgres_user: {
    means:
      "Postgres refuses to run as root. If root starts Quorate, it needs the system user postgres, which doesn't exist.",
  },
  node_unreachable: {
    means: "A node's sidecar doesn't answer.",
    todo: 'Run "quorate status" and "quorate logs ID". "quorate up" starts what isn\'t running.',
  },
  not_running: {
    means: "The cluster isn't running.",
    todo: 'Start it with "quorate up".',
  },
  operation_timeout: {
    means: "The web page or the operator has stopped an operation that took too long.",
    todo: "Repeat it: it continues where it stopped.",
  },
  port_taken: {
    means: "Another program uses a port that the cluster needs. Nothing was changed.",
    todo: "Choose other ports with --base-port, or stop that program.",
  },
  refused: {
    means: "A node refused a request. The message has the reason.",
    todo: 'Run "quorate status", and fix the reason.',
  },
  restore_interrupted: {
    means: "A signal has ended the restore of a table or a database. What was unfinished has been removed.",
    todo: "Run the command again.",
  },
  restore_unfinished: {
    means: "A restore into the directory still runs, or was interrupted. Nothing was started.",
    todo: "Wait for the restore. If it no longer runs, remove the directory and restore again.",
  },
  shards_differ: {
    means:
      "A shard has other data than the other shards expect, for example because it was made again or restored.",
    todo: "Put that shard's own data back. A copy can't take its place: see docs/scale-out.md.",
  },
  unknown_node: {
    means: "The cluster has no node with that name. Nothing was changed.",
  },
  web_busy: {
    means: "The web page's server is at a limit, or is already running another action. Nothing was changed.",
    todo: "Try again soon.",
  },
  web_forbidden: {
    means:
      "The login's role doesn't allow the request, or it came from another site, or without TLS from another machine.",
    todo: "See docs/monitoring.md#the-web-page.",
  },
  web_login: {
    means: "The login is missing, wrong, expired or revoked.",
    todo: 'Make a new one with "quorate web login NAME".',
  },
  web_not_found: { means: "The API has no such method and path.", todo: "See docs/api.md." },
  web_outdated: {
    means: "The cluster has changed since the action's preview. Nothing was changed.",
    todo: "Look at a new preview.",
  },
  web_unavailable: {
    means: "The web page's server doesn't run, or it can't ask the cluster.",
    todo: 'Use the page of another node, or "quorate status".',
  },
  wrong_shard: {
    means:
      "The command needs --shard and was run without it, or it applies to all shards and was run with it. Nothing was changed.",
  },
});

export const bad = (message: string): Error => orchestratorErrors.error("bad_option", message);

export const errorTable = cliErrors.table;
