#!/bin/sh
# Creates an authority and four certificates in FOLDER, and their secrets in kubectl's current namespace.
# It replaces no authority, certificate or secret, so you can repeat it after a failure.
set -eu
umask 077

fail() {
    echo "$*" >&2
    exit 1
}

case $#:${1-} in
    1:[!-]*) folder=$1 ;;
    *) fail "Usage: $0 FOLDER" ;;
esac
namespace=$(kubectl config view --minify -o 'jsonpath={..namespace}')
namespace=${namespace:-default}

# The certificate of the nodes is valid in only one namespace.
if [ -s "$folder/namespace" ] && [ "$(cat "$folder/namespace")" != "$namespace" ]; then
    fail "$folder is for the namespace $(cat "$folder/namespace"), not $namespace. Nothing was changed. Name another folder. If no cluster uses this one, as after a mistyped namespace, you can delete it instead, which loses its keys."
fi

# Pods with certificates from different authorities would refuse each other.
missing=
for name in node admin worker client; do
    authority=$(kubectl get secret "liferaft-$name" --ignore-not-found -o 'go-template={{index .data "authority.crt" | base64decode}}') ||
        fail "Cannot read authority.crt of the secret liferaft-$name. Nothing was changed."
    if [ -z "$authority" ]; then
        missing="$missing $name"
    elif [ "$authority" != "$(cat "$folder/authority.crt" 2>/dev/null)" ]; then
        fail "The secret liferaft-$name exists, and its authority is not in $folder. Nothing was changed. Name the folder that created it."
    fi
done

mkdir -p "$folder"
echo "$namespace" > "$folder/namespace"
if [ -e "$folder/authority.key" ] && [ ! -e "$folder/authority.crt" ]; then
    fail "$folder has authority.key without authority.crt. If an interrupted run has left that key, delete it, and repeat this command."
fi
[ -e "$folder/authority.crt" ] || liferaft certs authority "$folder" --name liferaft

issue() {
    # An interrupted run may have left a key without a certificate, which needs --force.
    [ -e "$folder/$name.crt" ] || liferaft certs issue "$folder" "$name" --force --days 1825 "$@"
}

store() {
    kubectl create secret generic "liferaft-$name" \
        --from-file="$folder/$name.crt" --from-file="$folder/$name.key" --from-file="$folder/authority.crt" "$@"
}

for name in $missing; do
    if [ "$name" = node ]; then
        issue --role peer --host "*.liferaft.$namespace.svc"
        # The empty list of tokens makes the nodes refuse a certificate without a role.
        store --from-literal='tokens.json=[]'
    else
        issue --role "$name"
        store
    fi
done

echo "The namespace $namespace has all secrets. Keep the folder $folder, and keep it private: new certificates need its authority.key."
