#!/bin/sh
# Runs a sidecar, and starts it again after a crash or for an upgrade. Postgres continues meanwhile, which it wouldn't
# if a container or a systemd service ended. This is a shell script, because another Node process would take 40 MB.
export QUORATE_SUPERVISED=yes
child=
stopping=
trap 'stopping=yes; kill -TERM $child 2>/dev/null' TERM INT
trap '' HUP
while [ -z "$stopping" ]; do
  setpriv --pdeathsig TERM "$@" &
  child=$!
  [ -z "$stopping" ] || kill -TERM $child
  # A signal ends the wait, too.
  wait $child
  code=$?
  while kill -0 $child 2>/dev/null; do
    wait $child
    code=$?
  done
  child=
  [ -z "$stopping" ] || [ $code -gt 128 ] || exit $code
  case $code in
    0 | 2) exit $code ;; # it was asked to stop, or a person has to fix something
    75) ;;               # it was asked to restart
    *) sleep 0.5 ;;
  esac
done
