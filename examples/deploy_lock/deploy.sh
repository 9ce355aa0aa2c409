#!/bin/sh
# A deployment that never runs twice at the same time: deploy.sh VERSION [SECONDS]
set -eu

# Start this script again under the lock, unless that has already happened.
if [ "${DEPLOY_IS_LOCKED:-}" != yes ]; then
  DEPLOY_IS_LOCKED=yes exec liferaft lock deploy --ttl 5 -- "$0" "$@"
fi

echo "deploying $1 with token $LIFERAFT_FENCING_TOKEN"
sleep "${2:-10}"  # stands in for the real work
echo "deployed $1"
