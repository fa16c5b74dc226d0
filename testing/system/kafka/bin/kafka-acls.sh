#!/bin/sh
# Adds and removes a rule on a topic with `tidelog acl`, as kafka-topics.sh does for topics.
set -eu
deny=
while [ $# -gt 0 ]; do
  case $1 in
    --add | --remove) command=${1#--} && shift && continue ;;
    --force) shift && continue ;;
    --allow-principal) user=${2#User:} ;;
    --deny-principal) user=${2#User:} deny=--deny ;;
    --operation) operation=$(echo "$2" | tr '[:upper:]' '[:lower:]') ;;
    --topic) topic=$2 ;;
    --allow-host | --deny-host) [ "$2" = '*' ] ;;
    --bootstrap-server) ;;
    *) echo "kafka-acls.sh: unknown flag $1" >&2 && exit 2 ;;
  esac
  shift 2
done
exec "$TIDELOG" acl "$command" "user:$user" "$operation" "channel:$topic" $deny
