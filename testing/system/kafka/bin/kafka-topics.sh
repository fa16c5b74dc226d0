#!/bin/sh
# Creates, changes and deletes topics with `tidelog channel`, for tests that call Kafka's program of this
# name. TIDELOG is the command line program, and TIDELOG_PROFILE names the cluster.
set -eu
left=$#
while [ "$left" -gt 0 ]; do
  flag=$1
  shift
  left=$((left - 1))
  case $flag in
    --create) command=create && continue ;;
    --alter) command=configure && continue ;;
    --delete) command=delete && continue ;;
  esac
  value=$1
  shift
  left=$((left - 1))
  case $flag in
    --topic) topic=$value ;;
    --partitions) set -- "$@" --partitions "$value" ;;
    --replication-factor) set -- "$@" --replicas "$value" ;;
    --config) set -- "$@" --set "$value" ;;
    --bootstrap-server) ;;
    *) echo "kafka-topics.sh: unknown flag $flag" >&2 && exit 2 ;;
  esac
done
exec "$TIDELOG" channel "$command" "$topic" "$@"
